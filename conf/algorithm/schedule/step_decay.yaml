# The learning rate decays by a factor every few epochs
_target_: algorithms.parts.optimizers.schedules.StepDecay
warmup_epochs: 0.0  # epochs of linear learning rate warmup (Goyal et al., 2017)
warmup_start: 0.1  # fraction of the learning rate at which warmup starts; no effect without warmup_epochs
decay: 0.9  # factor by which the learning rate is multiplied
every: 1.0  # epochs between two decays
