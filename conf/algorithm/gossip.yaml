# D-PSGD: every worker averages its own model with its neighbours' at every step (Lian et al., 2017).
# no compression: averages of compressed models do not converge, use algorithm=choco_sgd, which compresses differences
defaults:
  - mixing: ring
  - inner: none
  - optimizer: sgd
  - schedule: constant
  - _self_

_target_: algorithms.gossip.Gossip
learning_rate: ${problem.minibatch_learning_rate}  # learning rate
batch_size: ${problem.minibatch_size}  # samples per worker and step
overlap: true  # average while the gradient is computed, then step (Lian et al.); false: step, then average
accumulate: 1  # gradient accumulation: number of micro-batches that a worker's batch is split into
max_grad_norm: null  # clip the gradient of each step to this global norm; null for no clipping
autocast: null  # mixed precision: bfloat16 runs forward passes under torch.autocast
