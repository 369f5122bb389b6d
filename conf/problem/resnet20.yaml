# ResNet-20 with group normalisation on images: CIFAR-10, Fashion-MNIST or MNIST from a folder, or scikit-learn's digits.
_target_: harness.problems.built_in.convolutional.ResNet
path: null  # a folder with files of CIFAR-10's binary version, Fashion-MNIST or MNIST; null for digits of 8 x 8 pixels
download: false  # download missing files into the user's cache, if path is mnist, fashion-mnist or cifar-10-batches-bin
test_fraction: 0.2  # fraction of the digits held out; files have a test set
evaluated_samples: 256  # curves are measured on at most this many evenly spaced samples of each set; of the test set, the summary uses up to 256 times as many, and a target on eval/* 64 times
seed: 0  # seed of the train/test split of the digits
channels: 16  # channels of the first of three stages; the others have two and four times as many
blocks: 3  # residual blocks of two convolutions in each stage; the depth is 6 x blocks + 2
groups: 8  # groups of GroupNorm
dtype: float32  # dtype of model and pixels; or float64
learning_rate: 0.02  # learning rate of per-sample SGD
minibatch_size: 32  # samples per worker and step
minibatch_learning_rate: 0.1  # learning rate for batches of minibatch_size
target_loss: 0.1  # train/loss; about 2 epochs of sequential SGD with minibatches on the digits
training_hints:  # further defaults for algorithms (docs/reference/options.md)
  scaling: {exponent: 1.0, critical_batch: 64, epochs: 5.0}  # how the rate and the budget follow the global batch, as in a recipe
  measured_on: {path: null}  # the data that the rates suit; on others, trial steps find a stable rate
