# VGG-16: 138e6 parameters as fake tensors, on images of ImageNet's size; step time and memory are predicted.
_target_: harness.problems.built_in.imagenet.VGG16
hidden: 4096  # units of each of the two hidden linear layers
channels: 64  # channels of the first convolution
image_size: 224  # rows and columns of an image
classes: 1000  # classes of images
channels_last: false  # keep activations in torch.channels_last, which is faster on tensor cores
samples: 1281167  # samples in an epoch, as in ImageNet; the images come from a formula
seed: 0  # seed of the images
fake: true  # use fake tensors, which have shapes only; false computes real values
evaluated_samples: 64  # the most samples on which the loss is measured, with fake: false
dtype: float32  # dtype of weights and activations; or float64, bfloat16
learning_rate: 4e-4  # learning rate of per-sample SGD
minibatch_size: 32  # samples per worker and step
minibatch_learning_rate: 0.01  # learning rate for batches of minibatch_size
target_loss: 0.0  # never reached: this problem is for timing
