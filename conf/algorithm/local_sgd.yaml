# Local SGD: models averaged every `period` steps (Stich, 2019); also post-local, growing, hierarchical.
defaults:
  - compression: none
  - combining: mean
  - inner: none
  - optimizer: sgd
  - optimizer@outer: sgd
  - schedule: constant
  - _self_

_target_: algorithms.local_sgd.LocalSGD
learning_rate: ${problem.minibatch_learning_rate}  # learning rate of the local steps
batch_size: ${problem.minibatch_size}  # samples per worker and step
period: 8  # local steps between two averages
growth: 0  # steps by which each period is longer than the one before
all_reduce_epochs: 0.0  # initial epochs in which workers average their weights after every step: post-local SGD (Lin et al., 2020)
group_size: 1  # workers with neighbouring ranks that average among themselves; 1 for no groups
group_rounds: 4  # every n-th average is over all workers; the others are within groups
outer_learning_rate: 1.0  # learning rate of the outer optimizer; 1 with plain SGD as `outer` averages the models
evaluate: mean  # the model that is evaluated and saved: mean (of the replicas) or outer (the weights of the last outer step)
accumulate: 1  # gradient accumulation: number of micro-batches that a worker's batch is split into
max_grad_norm: null  # clip the gradient of each step to this global norm; null for no clipping
autocast: null  # mixed precision: bfloat16 runs forward passes under torch.autocast
