# FedBuff: asynchronous federated learning; the server steps when its buffer of updates is full (Nguyen et al., 2022).
defaults:
  - optimizer: sgd
  - schedule: constant
  - optimizer@server: sgd
  - partition: iid
  - devices: equal
  - availability: always
  - compression: none
  - _self_

_target_: algorithms.fedbuff.FedBuff
learning_rate: ${problem.minibatch_learning_rate}  # learning rate of a client's steps, times the schedule's factor when it is sampled
batch_size: ${problem.minibatch_size}  # samples per step of a client; 0 for all of its samples
num_clients: 100  # clients, each with a shard of the training set; `data` has no effect. As many train at a time as there are workers
local_epochs: 5  # epochs of a client over its own samples before it sends its update
proximal: 0.0  # mu of FedProx, such as 0.01 (Li et al., 2020)
buffer_size: 10  # client updates per step of the server: K = 10 in section 5
staleness_exponent: 0.5  # client updates are divided by (1 + staleness) to this power; 0 weights them equally
server_learning_rate: 1.0  # learning rate of the server's step on the mean of the buffer
accumulate: 1  # gradient accumulation: number of micro-batches that a worker's batch is split into
max_grad_norm: null  # clip the gradient of each step to this global norm; null for no clipping
autocast: null  # mixed precision: bfloat16 runs forward passes under torch.autocast
