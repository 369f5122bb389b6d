# A small convolutional network on images: Fashion-MNIST, MNIST or CIFAR-10 from a folder, or scikit-learn's digits.
_target_: harness.problems.built_in.convolutional.SmallCNN
path: null  # a folder with files of Fashion-MNIST, MNIST or CIFAR-10's binary version; null for digits of 8 x 8 pixels
download: false  # download missing files into the user's cache, if path is mnist, fashion-mnist or cifar-10-batches-bin
test_fraction: 0.2  # fraction of the digits held out; files have a test set
evaluated_samples: 1024  # curves are measured on at most this many evenly spaced samples of each set; of the test set, the summary uses up to 256 times as many, and a target on eval/* 64 times
seed: 0  # seed of the train/test split of the digits
channels: 8  # channels of the first convolution; the second one has twice as many
hidden: 64  # units between the linear layers
dtype: float32  # dtype of model and pixels; or float64
learning_rate: 0.02  # learning rate of per-sample SGD
minibatch_size: 32  # samples per worker and step
minibatch_learning_rate: 0.2  # learning rate for batches of minibatch_size
target_loss: 0.1  # train/loss; about 5 epochs of sequential SGD with minibatches on the digits
training_hints:  # further defaults for algorithms (docs/reference/options.md)
  scaling: {exponent: 1.0, critical_batch: 64, epochs: 10.0}  # how the rate and the budget follow the global batch, as in a recipe
  measured_on: {path: null}  # the data that the rates suit; on others, trial steps find a stable rate
