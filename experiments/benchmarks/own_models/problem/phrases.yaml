# Which token comes next.
defaults: [custom, _self_]
model: {_target_: my_models.CausalTransformer}
dataset: {_target_: my_models.phrases, size: 2048, seed: 0}
loss: {_target_: torch.nn.CrossEntropyLoss}
