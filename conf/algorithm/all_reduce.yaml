# Synchronous data parallel SGD: gradients averaged by all-reduce at every step (Goyal et al., 2017).
defaults:
  - compression: none
  - combining: mean
  - optimizer: sgd
  - schedule: constant
  - _self_

_target_: algorithms.all_reduce.AllReduce
learning_rate: ${problem.minibatch_learning_rate}  # learning rate
batch_size: ${problem.minibatch_size}  # samples per worker and step
linear_scaling: false  # multiply the learning rate by the number of workers: the linear scaling rule (Goyal et al., section 2.1)
accumulate: 1  # gradient accumulation: number of micro-batches that a worker's batch is split into
max_grad_norm: null  # clip the gradient of each step to this global norm; null for no clipping
autocast: null  # mixed precision: bfloat16 runs forward passes under torch.autocast
