# CIFAR-10 (Krizhevsky, 2009) with ResNet-20. Its rates were not tuned on these data.
defaults:
  - resnet20
  - _self_

path: cifar-10-batches-bin  # the folder of the binary version; problem.download=true fetches it
target_loss: null  # train/loss; none was measured
training_hints:  # further defaults for algorithms (docs/reference/options.md)
  scaling: null  # that of resnet20 was measured on the digits
  torchvision_name: cifar-10-batches-bin  # the data set to take if path is torchvision's root
