# Hogwild!: lock-free SGD of all workers on one shared model (Niu et al., NIPS 2011).
defaults:
  - optimizer: sgd
  - schedule: constant
  - _self_

_target_: algorithms.hogwild.Hogwild
learning_rate: ${problem.learning_rate}  # learning rate
batch_size: 1  # samples per update; 1 runs the problem's native kernel where it has one
sharing: shared  # shared, replica_per_worker, replica_per_node or hot_replica (of the hottest coordinates only)
merge: delta_sum  # how replicas are merged: delta_sum, average or ring
merge_every: 8192  # samples that a worker processes between two merges of its replica; the default is lower for many replicas, since delta_sum diverges with too many
hot_coordinates: 16384  # coordinates that hot_replica replicates: features, or rows of factors
locking: none  # none, atomic, global_spin, global_mutex, per_coordinate or round_robin; a real run counts waiting for these locks as computing
layout: as_given  # memory layout of the model: as_given, scattered (random order), by_heat (hottest first) or padded (a cache line per coordinate)
precision: full  # precision of a shared model: full (problem.dtype), or bfloat16 or int8 with stochastic rounding
quantum: 0.0625  # quantization scale of an int8 model: weights are in [-127, 127] x quantum
gradient_delay_s: 0.0  # artificial delay in s of every gradient that a native kernel computes
accumulate: 1  # gradient accumulation: number of micro-batches that a worker's batch is split into
max_grad_norm: null  # clip the gradient of each step to this global norm; null for no clipping
autocast: null  # mixed precision: bfloat16 runs forward passes under torch.autocast
