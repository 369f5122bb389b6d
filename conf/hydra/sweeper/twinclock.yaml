# Every combination of values; each job is checked with its own choices, and a sweep can be resumed and extended.
# With `+hydra.sweeper.only_like=[0,2]`, an extension adds only the jobs that repeat job 0 or 2 with another seed.
_target_: hydra_plugins.twinclock_sweeper.TwinclockSweeper
max_batch_size: null  # jobs that the launcher gets at once; null for all
n_jobs: null  # most simulated jobs that run at once, if memory suffices; null for one on each free core, 1 for one after the other
train_once: auto  # simulated jobs that differ only in network, stragglers, slowdowns or jitter share one training. auto: if all code is built in; true: also with yours; false: never
params: null  # overrides in addition to those of the command line, such as {seed: "0,1,2"}
resume: false  # set by `twinclock run -m resume=...`
