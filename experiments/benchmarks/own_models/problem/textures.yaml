# In which direction the stripes of an image run.
defaults: [custom, _self_]
model: {_target_: my_models.convolutional}
dataset: {_target_: my_models.textures, size: 2048, seed: 0}
test_dataset: {_target_: my_models.textures, size: 1024, seed: 1}
loss: {_target_: torch.nn.CrossEntropyLoss}
