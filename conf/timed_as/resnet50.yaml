# @package _global_
# Train with the step times, bytes and memory of problem=resnet50
defaults:
  - /problem@timed_as: resnet50

problem:
  minibatch_size: ${timed_as.minibatch_size}  # both models take the same batches, by default those of the large one
