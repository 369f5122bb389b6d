# Cosine annealing of the learning rate until the end of the run (Loshchilov and Hutter, 2017)
_target_: algorithms.parts.optimizers.schedules.Cosine
warmup_epochs: 0.0  # epochs of linear learning rate warmup (Goyal et al., 2017)
warmup_start: 0.1  # fraction of the learning rate at which warmup starts; no effect without warmup_epochs
final: 0.0  # fraction of the learning rate that is left at the end
