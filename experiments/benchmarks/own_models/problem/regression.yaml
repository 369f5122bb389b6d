# The value of a smooth function, from noisy measurements.
defaults: [custom, _self_]
model: {_target_: my_models.perceptron}
dataset: {_target_: my_models.measurements}
loss: {_target_: torch.nn.MSELoss}
minibatch_learning_rate: 0.02
target_loss: 0.4
