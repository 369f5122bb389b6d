# AD-PSGD: asynchronous averaging in pairs, which never waits for a straggler's gradient (Lian et al., 2018).
# no compression: published methods for pairs need a bound on the distance between models; use algorithm=choco_sgd
defaults:
  - mixing: ring
  - inner: none
  - optimizer: sgd
  - schedule: constant
  - _self_

_target_: algorithms.ad_psgd.ADPSGD
learning_rate: ${problem.minibatch_learning_rate}  # learning rate
batch_size: ${problem.minibatch_size}  # samples per worker and step
accumulate: 1  # gradient accumulation: number of micro-batches that a worker's batch is split into
max_grad_norm: null  # clip the gradient of each step to this global norm; null for no clipping
autocast: null  # mixed precision: bfloat16 runs forward passes under torch.autocast
