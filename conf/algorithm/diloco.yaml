# DiLoCo: AdamW on every worker, and an outer Nesterov step on the averaged pseudogradient (Douillard et al., 2023).
defaults:
  - compression: none
  - combining: mean
  - inner: none
  - optimizer: adamw
  - optimizer@outer: nesterov
  - schedule: constant
  - _self_

_target_: algorithms.local_sgd.LocalSGD
learning_rate: 4.0e-3  # learning rate of the inner optimizer on the built-in problems; with your model or data, the problem's rate replaces it
batch_size: ${problem.minibatch_size}  # samples per worker and step
period: 16  # local steps between two synchronizations; 500 in the paper
growth: 0  # steps by which each period is longer than the one before
all_reduce_epochs: 0.0  # initial epochs in which workers average their weights after every step
group_size: 1  # workers with neighbouring ranks that average among themselves; 1 for no groups
group_rounds: 4  # every n-th average is over all workers; the others are within groups
outer_learning_rate: 0.7  # learning rate of the outer optimizer (section 3)
evaluate: mean  # the model that is evaluated and saved: mean (of the replicas) or outer (the weights of the last outer step)
accumulate: 1  # gradient accumulation: number of micro-batches that a worker's batch is split into
max_grad_norm: null  # clip the gradient of each step to this global norm; null for no clipping
autocast: null  # mixed precision: bfloat16 runs forward passes under torch.autocast
