# MNIST (LeCun et al., 1998) with the network of fashion_mnist. Its rates are those of that problem, and were not tuned.
defaults:
  - fashion_mnist
  - _self_

path: mnist  # a folder with the four IDX files, or torchvision's root; problem.download=true fetches them
target_loss: null  # train/loss; none was measured
training_hints:  # further defaults for algorithms (docs/reference/options.md)
  torchvision_name: MNIST  # the data set to take if path is torchvision's root
