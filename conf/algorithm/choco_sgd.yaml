# CHOCO-SGD: gossip whose messages are compressed differences (Koloskova et al., 2019).
defaults:
  - compression: top_k
  - mixing: ring
  - inner: none
  - optimizer: sgd
  - schedule: constant
  - _self_

_target_: algorithms.choco.ChocoSGD
learning_rate: ${problem.minibatch_learning_rate}  # learning rate
batch_size: ${problem.minibatch_size}  # samples per worker and step
consensus_step: 0.2  # gamma: fraction of the way that a worker moves towards the average; use less for stronger compression
accumulate: 1  # gradient accumulation: number of micro-batches that a worker's batch is split into
max_grad_norm: null  # clip the gradient of each step to this global norm; null for no clipping
autocast: null  # mixed precision: bfloat16 runs forward passes under torch.autocast
