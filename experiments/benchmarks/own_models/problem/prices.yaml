# What a thing costs, in units that nobody has scaled.
defaults: [custom, _self_]
model: {_target_: my_models.regressor}
dataset: {_target_: my_models.prices, size: 4096, seed: 0}
loss: {_target_: torch.nn.MSELoss}
