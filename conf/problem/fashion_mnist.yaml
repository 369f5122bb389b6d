# Fashion-MNIST (Xiao et al., 2017) with a small convolutional network. Debian has it as dataset-fashion-mnist.
defaults:
  - cnn
  - _self_

path: fashion-mnist  # a folder with the four IDX files, or torchvision's root; problem.download=true fetches them
channels: 16  # channels of the first convolution; the second one has twice as many
learning_rate: 0.003  # learning rate of per-sample SGD
minibatch_size: 32  # samples per worker and step
minibatch_learning_rate: 0.1  # learning rate for batches of minibatch_size
target_loss: 0.4  # train/loss; about 84 % of the test set are then right, after 0.2 epochs of the recipe
recipe:  # gives every algorithm its defaults, and the baseline its settings (docs/guides/problems.md)
  _target_: harness.problems.recipe.Recipe
  optimizer: adam  # an option of algorithm/optimizer
  learning_rate: 0.003  # its best rate for batches of minibatch_size
  exponent: 0.5  # the rate is proportional to (1 + critical_batch / global batch) ^ -exponent
  critical_batch: 150  # the global batch that needs twice the samples of very small batches
  epochs: 0.4  # the budget for batches of minibatch_size; it grows with the global batch
training_hints:  # further defaults for algorithms (docs/reference/options.md)
  measured_on: {path: fashion-mnist}  # the data that the rates suit; on others, trial steps find a stable rate
  torchvision_name: FashionMNIST  # the data set to take if path is torchvision's root
