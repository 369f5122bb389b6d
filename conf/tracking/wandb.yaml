# Weights & Biases in addition to the run's own files; offline unless WANDB_MODE=online
_target_: harness.records.tracking.WandB
project: ${oc.env:WANDB_PROJECT,twinclock}  # W&B project; unless you name one, that of `wandb init` is used
entity: ${oc.env:WANDB_ENTITY,null}  # W&B user or team; null for your default one
mode: ${oc.env:WANDB_MODE,offline}  # offline, online or disabled
directory: ${oc.env:WANDB_DIR,${runs_dir}}  # W&B's own files go to <directory>/wandb, the same for all runs
name: ${oc.env:WANDB_NAME,null}  # the run's name on W&B; null for its own, such as real-ddp-cpu-w2-s0
notes: ${oc.env:WANDB_NOTES,null}  # a longer description of the run
tags: ${oc.env:WANDB_TAGS,''}  # tags besides the algorithm, hardware and problem, such as [baseline,paper]
group: ${oc.env:WANDB_RUN_GROUP,null}  # the run's group; null for its sweep
id: ${oc.env:WANDB_RUN_ID,null}  # the run's id on W&B; null for its own
