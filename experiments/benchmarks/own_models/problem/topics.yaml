# Which topic a sentence has.
defaults: [custom, _self_]
model: {_target_: my_models.BagOfWords}
dataset: {_target_: my_models.sentences}
loss: {_target_: torch.nn.CrossEntropyLoss}
target_loss: 0.9
