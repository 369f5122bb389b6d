# FedAvg: a sample of the clients trains in each round (McMahan et al., 2017); also FedProx, SCAFFOLD and FedAdam.
defaults:
  - optimizer: sgd
  - schedule: constant
  - optimizer@server: sgd
  - partition: iid
  - devices: equal
  - availability: always
  - compression: none
  - combining: mean
  - _self_

_target_: algorithms.federated.Federated
learning_rate: ${problem.minibatch_learning_rate}  # learning rate of a client's steps, times the schedule's factor when it is sampled
batch_size: ${problem.minibatch_size}  # samples per step of a client; 0 for all of its samples, which with local_epochs=1 is FedSGD
num_clients: 100  # clients, each with a shard of the training set; `data` has no effect
participation: 0.1  # fraction of the clients that is sampled in a round: C = 0.1 in section 3
queue_clients: false  # false: a simulated cluster gets a worker for each sampled client; true: clients queue for hardware.num_workers, as they always do on real hardware, on a simulated machine's cores and on a single worker
dropout: 0.0  # probability that a sampled client drops out; at least one always takes part
local_epochs: 5  # epochs of a client over its own samples in a round: E = 5 in section 3
proximal: 0.0  # mu of FedProx, such as 0.01 (Li et al., 2020)
control_variates: false  # true for SCAFFOLD (Karimireddy et al., 2020)
server_learning_rate: 1.0  # learning rate of the server's step on the clients' mean update; 0.01 for FedAdam, with algorithm/optimizer@algorithm.server=adam algorithm.server.epsilon=1e-3 (Reddi et al.: tau)
accumulate: 1  # gradient accumulation: number of micro-batches that a worker's batch is split into
max_grad_norm: null  # clip the gradient of each step to this global norm; null for no clipping
autocast: null  # mixed precision: bfloat16 runs forward passes under torch.autocast
