# Which class a random network gives to an input.
defaults: [custom, _self_]
model: {_target_: my_models.perceptron}
dataset: {_target_: my_models.classes}
loss: {_target_: torch.nn.CrossEntropyLoss}
