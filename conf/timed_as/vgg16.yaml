# @package _global_
# Train with the step times, bytes and memory of problem=vgg16
defaults:
  - /problem@timed_as: vgg16

problem:
  minibatch_size: ${timed_as.minibatch_size}  # both models take the same batches, by default those of the large one
