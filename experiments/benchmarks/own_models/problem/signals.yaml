# At which frequency two sensors oscillate.
defaults: [custom, _self_]
model: {_target_: my_models.RecurrentClassifier}
dataset: {_target_: my_models.signals, size: 2048, seed: 0}
test_dataset: {_target_: my_models.signals, size: 1024, seed: 1}
loss: {_target_: torch.nn.CrossEntropyLoss}
