# Which class a random network gives to an input. The benchmark `taken_targets` varies the model and the data.
defaults: [custom, _self_]
model: {_target_: hard_models.perceptron}
dataset: {_target_: hard_models.classes}
loss: {_target_: torch.nn.CrossEntropyLoss}
