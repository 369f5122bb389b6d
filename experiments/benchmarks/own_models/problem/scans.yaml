# Which digit a scan shows.
defaults: [custom, _self_]
model: {_target_: my_models.convolutional}
dataset: {_target_: my_models.digits}
loss: {_target_: torch.nn.CrossEntropyLoss}
minibatch_size: 16
target_loss: 0.25
