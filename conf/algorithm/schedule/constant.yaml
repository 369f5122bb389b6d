# Constant learning rate
_target_: algorithms.parts.optimizers.schedules.Constant
warmup_epochs: 0.0  # epochs of linear learning rate warmup (Goyal et al., 2017)
warmup_start: 0.1  # fraction of the learning rate at which warmup starts; no effect without warmup_epochs
