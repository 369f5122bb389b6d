# The README's model, which reads handwritten digits under heavy noise.
defaults: [custom, _self_]
model: {_target_: my_models.readme_network, width: 32}
dataset: {_target_: my_models.readme_dataset}
loss: {_target_: torch.nn.CrossEntropyLoss}
