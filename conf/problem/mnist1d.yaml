# MNIST-1D (Greydanus and Kobak, 2020) with noisy labels, and a small convolutional network: here parallel training pays.
_target_: harness.problems.built_in.mnist1d.MNIST1D
samples: 50000  # generated signals of the training set
test_samples: 2000  # generated signals of the test set, which keep their true labels
label_noise: 0.5  # fraction of the training labels that are drawn at random; this raises the critical batch
evaluated_samples: 512  # curves are measured on at most this many samples of each set; of the test set, the summary uses up to 256 times as many, and a target on eval/* 64 times
seed: 42  # seed of the signals and of the noise; the initial model comes from the seed of the run
layers: 4  # convolutions, each with GroupNorm and ReLU; a pipeline has up to one stage more
channels: 32  # channels of each convolution
dtype: float32  # dtype of model and data; or float64
learning_rate: 0.001  # learning rate of per-sample SGD
minibatch_size: 96  # samples per worker and step; the fastest on one core
minibatch_learning_rate: 0.055  # learning rate for batches of minibatch_size
target_loss: 1.78  # train/loss on the noisy labels; about 90 % of the test set are then right, after about 1 epoch of the recipe
recipe:  # gives every algorithm its defaults, and the baseline its settings (docs/guides/problems.md)
  _target_: harness.problems.recipe.Recipe
  optimizer: sgd  # an option of algorithm/optimizer
  learning_rate: ${..minibatch_learning_rate}  # its best rate for batches of minibatch_size
  exponent: 1.0  # the rate is proportional to (1 + critical_batch / global batch) ^ -exponent
  critical_batch: 200  # the global batch that needs twice the samples of very small batches
  epochs: 1.7  # the budget for batches of minibatch_size; it grows with the global batch
