# The learning rate falls as 1/t, or as 1/sqrt(t): its factor is (1 + epochs / offset_epochs) ^ -power
_target_: algorithms.parts.optimizers.schedules.InverseTime
warmup_epochs: 0.0  # epochs of linear learning rate warmup (Goyal et al., 2017)
warmup_start: 0.1  # fraction of the learning rate at which warmup starts; no effect without warmup_epochs
offset_epochs: 1.0  # epochs after which 1/t has halved the learning rate
power: 1.0  # 1 for 1/t, 0.5 for 1/sqrt(t)
