# @package _global_
# Train with the step times, bytes and memory of problem=transformer_70b
defaults:
  - /problem@timed_as: transformer_70b

problem:
  minibatch_size: ${timed_as.minibatch_size}  # both models take the same batches, by default those of the large one
