# Parameter servers: push gradients, pull weights; synchronous, asynchronous, bounded staleness (Li et al., 2014).
defaults:
  - compression: none
  - combining: mean
  - inner: none
  - optimizer: sgd
  - schedule: constant
  - _self_

_target_: algorithms.parameter_server.ParameterServer
learning_rate: ${problem.minibatch_learning_rate}  # learning rate
batch_size: ${problem.minibatch_size}  # samples per worker and push
num_servers: 1  # server ranks in addition to the workers, each with a shard of the weights
servers_on: devices  # devices: the next GPUs, hosts or cores after the workers'; worker_hosts: a core of the workers' hosts in turn, sharing their network cards; own_hosts: a core of one further host each
push_buckets: 1  # buckets of a push, each sent once the backward pass has completed it; 1 pushes after the pass
pull_every: 1  # pushes for each pull; in between, a worker steps along its own gradients
consistency: asynchronous  # synchronous (BSP), backup_workers (drops the slowest), asynchronous or bounded_staleness (SSP)
staleness: 4  # pushes by which a worker may be ahead of the slowest with bounded_staleness
backups: 1  # number of the slowest pushes that backup_workers drops in each round
staleness_aware: false  # divide the learning rate by the staleness of the gradient (Zhang et al., 2016)
accumulate: 1  # gradient accumulation: number of micro-batches that a worker's batch is split into
max_grad_norm: null  # clip the gradient of each step to this global norm; null for no clipping
autocast: null  # mixed precision: bfloat16 runs forward passes under torch.autocast
