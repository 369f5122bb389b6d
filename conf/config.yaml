# The settings of a run. `twinclock run --help` lists the options of each group; `twinclock run --cfg job` prints the full config.
defaults:
  - hydra/twinclock
  - algorithm: hogwild
  - hardware: numa2
  - problem: ${problem_for:${algorithm}}  # mnist1d, or logistic_regression if the algorithm or a typed setting needs a native kernel
  - timed_as: null  # a large model whose step times, bytes and memory the run has, while it trains the problem
  - data: partitioned
  - tracking: wandb
  - _self_
  - faults/availability: null  # periodic or trace: workers leave and return
  - experiment: null
  - optional experiment/by_algorithm@algorithm: ${experiment}_${algorithm}  # a preset's settings for one algorithm; options that extend the preset or the algorithm do not get them
  - sweep: null

seed: 0  # of the model and the sampler; the data's is problem.seed
budget:
  epochs: ${unless_limited:10.0}  # epochs of all workers together
  steps: null  # batches of each worker; of all workers together if the algorithm is asynchronous
  tokens: null  # tokens of all workers together
  rounds: null  # steps of the server of federated or fedbuff, which finish their last round under any limit
  seconds: null  # time on the run's own clock, wall or virtual
  until_target: false  # end once the target is reached; without another limit, after 1000 epochs at most
  patience: null  # end after this many evaluations in a row without progress in target.metric
  min_delta: 0.0  # for patience, an improvement is progress only if it exceeds this
  observations: 40  # evaluations of the model, evenly spaced and not timed; with this default, some move a little to serve the target too
target:
  loss: ${problem.target_loss}  # loss to reach; null for none
  metric: train/loss  # the metric that is to reach the target, such as eval/loss or eval/accuracy
  value: null  # value to reach, for any metric; null for target.loss
  mode: auto  # min if the metric is to fall, max if it is to rise; auto for a built-in metric or one of torchmetrics
  resolution: 0.1  # the spacing of the extra evaluations that locate the target, as a fraction of the samples so far; null for none
evaluate_on: auto  # who evaluates and saves the model: workers, on their devices and shards, or main, from snapshots and on the first GPU of the run; auto: workers if it is large, or if main cannot use their GPU
evaluate_replicas: false  # in a decentralised run, also evaluate each replica's own model, and report the mean and the worst
loader:  # how real workers read their batches, in the words of torch's DataLoader (docs/guides/data.md)
  num_workers: 0  # loader processes of each worker; 0: it reads its batches itself
  prefetch_factor: 2  # batches that each of them reads ahead
  pin_memory: true  # copy batches to a GPU from pinned memory, without waiting
  seed_by: position  # what seeds random augmentation. position: where the samples are in the run; rank: the rank's stream, which dropout shares
weights:
  save: true  # write the final model to model.safetensors in the run's folder; a stopped run writes that of its last evaluation
  load: null  # start from a safetensors file, the model.safetensors in a folder, or a checkpoint or its unfinished run
  large_bytes: null  # a model of this size is built shard by shard (docs/reference/models.md); null for 256 MiB
  check_memory: true  # refuse a run whose models seem not to fit into this host's free memory
checkpoint:  # twinclock run resume=RUN_FOLDER continues from the last one; SIGTERM and Ctrl-C save one first
  every_epochs: null  # epochs between two checkpoints; null to disable
  every_s: null  # seconds of run time between two checkpoints; null to disable
  save_s: 0.0  # extra seconds per checkpoint, in real and simulated runs; assumed: none
  bytes_per_s: 1.0e9  # bytes/s at which a simulated rank writes and reads its files; assumed: a local SSD
  keep: 0  # checkpoints to keep, also after the run, which can then be made longer; 0: the last one, until the run has finished
  resume_from: null  # with resume=, the number of an earlier checkpoint to go back to
faults:  # each kills a rank, and the run restarts from its last checkpoint
  times_s: []  # times of faults in seconds of run time, such as [2.5,7]
  mtbf_s: null  # mean time between failures of each host, in s; null for no random faults
  detect_s: 0.0  # s until a fault is noticed; real runs add it to their own delay; assumed: none
  restart_s: 0.0  # s from noticing a fault until new ranks start; real runs add it to their own delay; assumed: none
  max_restarts: 1000  # the run fails if it has more faults than this
  availability: null  # when workers are present, chosen by faults/availability=periodic or trace; an absence kills nobody
measured:  # your own measurements, by which simulated hardware is scaled (docs/guides/clusters.md)
  step_s: null  # s of a step; without measured.settings, of this model and batch on one device
  settings: null  # the whole command that predicts that step, in quotes: 'algorithm=fsdp problem=transformer_8b hardware=sim_dgx'
  run: null  # the folder of a real run, whose step counts instead
  collectives: null  # a file with the output of nccl-tests, or a folder of them
baseline: auto  # sequential run: auto, fresh, full, tuned, none or a run id
replay: null  # a run's folder: repeat its order of batches and messages
objective: target/time_s  # the key of summary.json that hydra/sweeper=optuna minimises
runs_dir: runs  # run directories, the run index, baselines and W&B's files

hydra:
  run:
    dir: ${if_recorded:${folder:${runs_dir}}/${now:%Y-%m-%d}/${now:%H-%M-%S-%f}-${hydra:runtime.choices.algorithm}-${hydra:runtime.choices.hardware}, .}
  output_subdir: ${if_recorded:.hydra, null}
  sweep:
    dir: ${folder:${runs_dir}}/sweeps/${now:%Y-%m-%d_%H-%M-%S-%f}
    subdir: ${job_folder:}
  callbacks:
    report:
      _target_: harness.commands.run.callbacks.Report
      directory: null  # folder of the sweep; a sweep sets this and the following values for its jobs
      varies: []  # settings that have several values
      width: 0  # width of those settings in a line of output, in characters
      command_id: null  # id of the command, whose jobs share the timings of their baselines
      number: null  # number of the job; null for hydra.job.num
