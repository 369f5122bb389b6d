# MNIST-1D as its authors published it: 4,000 training and 1,000 test signals, with their true labels.
defaults:
  - mnist1d
  - _self_

samples: 4000  # signals of the training set
test_samples: 1000  # signals of the test set
label_noise: 0.0  # fraction of the training labels that are drawn at random
evaluated_samples: 1000  # losses are measured on at most this many samples of each set
target_loss: null  # train/loss; null for none
recipe:  # its rates are those of mnist1d, and were not tuned on these data
  epochs: 10.0  # the budget for batches of minibatch_size; it grows with the global batch
