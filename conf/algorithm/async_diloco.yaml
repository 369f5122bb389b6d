# Asynchronous DiLoCo: a server applies each replica's pseudogradient as it arrives, with delayed Nesterov momentum (Liu et al., 2024).
defaults:
  - compression: none
  - inner: none
  - optimizer: adamw
  - schedule: constant
  - _self_

_target_: algorithms.async_diloco.AsyncDiLoCo
learning_rate: 4.0e-3  # learning rate of the inner optimizer on the built-in problems; with your model or data, the problem's rate replaces it
batch_size: ${problem.minibatch_size}  # samples per worker and step
period: 16  # local steps of a replica between two exchanges with the server
outer_learning_rate: 0.7  # learning rate of the server
outer_momentum: 0.5  # momentum of the server; with the usual 0.9 of DiLoCo, the loss of the small built-in problems oscillates
buffer_size: null  # pseudogradients between two updates of the momentum (N); null: the number of replicas
accumulate: 1  # gradient accumulation: number of micro-batches that a worker's batch is split into
max_grad_norm: null  # clip the gradient of each step to this global norm; null for no clipping
autocast: null  # mixed precision: bfloat16 runs forward passes under torch.autocast
