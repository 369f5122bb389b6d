# SVRG: variance reduction by periodic full gradients, lock-free or not (Johnson and Zhang, NIPS 2013; KroMagnon).
# default problem: logistic_regression, since svrg takes single samples, which only a native kernel does quickly
defaults:
  - schedule: constant
  - _self_

_target_: algorithms.svrg.SVRG
learning_rate: ${problem.learning_rate}  # learning rate
inner_epochs: 2  # epochs of updates after each full gradient, which is an epoch itself (Johnson and Zhang: 2 if convex)
batch_size: 1  # samples per update; 1 runs the native kernel where the problem is a linear model on sparse rows
sharing: shared  # shared, replica_per_worker, replica_per_node or hot_replica (of the hottest coordinates only)
layout: as_given  # memory layout of the model; only hogwild and sgld support other layouts
merge: delta_sum  # how replicas are merged: delta_sum, average or ring
merge_every: 8192  # samples that a worker processes between two merges of its replica; with too many, delta_sum diverges
hot_coordinates: 1024  # coordinates that hot_replica replicates
locking: none  # none, atomic, global_spin, global_mutex, per_coordinate or round_robin
precision: full  # precision of a shared model: full (problem.dtype), or bfloat16 or int8 with stochastic rounding
quantum: 0.0625  # quantization scale of an int8 model: weights are in [-127, 127] x quantum
gradient_delay_s: 0.0  # artificial delay in s of every gradient that a native kernel computes
accumulate: 1  # gradient accumulation: number of micro-batches that a worker's batch is split into
max_grad_norm: null  # clip the gradient of each step to this global norm; null for no clipping
autocast: null  # mixed precision: bfloat16 runs forward passes under torch.autocast
