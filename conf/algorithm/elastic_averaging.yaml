# Elastic averaging (EASGD): asynchronous workers are pulled towards a centre model on a server (Zhang et al., 2015).
defaults:
  - compression: none
  - inner: none
  - optimizer: sgd
  - schedule: constant
  - _self_

_target_: algorithms.elastic_averaging.ElasticAveraging
learning_rate: ${problem.minibatch_learning_rate}  # learning rate of the local steps
batch_size: ${problem.minibatch_size}  # samples per worker and step
period: 10  # steps of a worker between two exchanges with the centre; tau = 10 in section 5
elasticity: 0.9  # beta: an exchange moves worker and centre by beta / P of their distance; 0.9 in section 5
accumulate: 1  # gradient accumulation: number of micro-batches that a worker's batch is split into
max_grad_norm: null  # clip the gradient of each step to this global norm; null for no clipping
autocast: null  # mixed precision: bfloat16 runs forward passes under torch.autocast
