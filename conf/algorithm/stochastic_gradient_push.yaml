# Stochastic gradient push: gossip on directed graphs by push-sum (Assran et al., 2019).
defaults:
  - compression: none
  - mixing: one_peer_exponential
  - inner: none
  - optimizer: sgd
  - schedule: constant
  - _self_

_target_: algorithms.gossip.StochasticGradientPush
learning_rate: ${problem.minibatch_learning_rate}  # learning rate
batch_size: ${problem.minibatch_size}  # samples per worker and step
overlap: false  # average while the gradient is computed, then step; false: step, then average (Assran et al.)
consensus_step: 0.2  # gamma: with compression, fraction of the way that a worker moves towards the average; use less for stronger compression
mixing:
  weighting: uniform  # a sender gives all its receivers the same weight
accumulate: 1  # gradient accumulation: number of micro-batches that a worker's batch is split into
max_grad_norm: null  # clip the gradient of each step to this global norm; null for no clipping
autocast: null  # mixed precision: bfloat16 runs forward passes under torch.autocast
