# SGLD: steps of SGD with noise, whose weights are samples of the posterior (Welling and Teh, ICML 2011).
defaults:
  - schedule: constant
  - _self_

_target_: algorithms.sgld.SGLD
learning_rate: ${problem.learning_rate}  # learning rate eta on the mean loss; the paper's epsilon is 2 eta / n
temperature: 1.0  # T: weights are samples of exp(-n f(w) / T); 1 for the posterior
batch_size: 1  # samples per update; 1 runs the native kernel where the problem is a linear model on sparse rows
sharing: shared  # shared, replica_per_worker, replica_per_node or hot_replica (of the hottest coordinates only)
layout: as_given  # memory layout of the model: as_given, scattered (random order), by_heat (hottest first) or padded (a cache line per coordinate)
merge: delta_sum  # how replicas are merged: delta_sum or ring
merge_every: 8192  # samples that a worker processes between two merges of its replica; with too many, delta_sum diverges
hot_coordinates: 1024  # coordinates that hot_replica replicates
locking: none  # none, atomic, global_spin, global_mutex, per_coordinate or round_robin
precision: full  # precision of the model: must be full (problem.dtype)
quantum: 0.0625  # no effect with this algorithm: quantization scale of an int8 model
gradient_delay_s: 0.0  # artificial delay in s of every gradient that a native kernel computes
accumulate: 1  # gradient accumulation: number of micro-batches that a worker's batch is split into
max_grad_norm: null  # clip the gradient of each step to this global norm; null for no clipping
autocast: null  # mixed precision: bfloat16 runs forward passes under torch.autocast
