# How a user rates an item.
defaults: [custom, _self_]
model: {_target_: my_models.Recommender}
dataset: {_target_: my_models.ratings, size: 8192, seed: 0}
test_dataset: {_target_: my_models.ratings, size: 1024, seed: 1}
loss: {_target_: torch.nn.MSELoss}
