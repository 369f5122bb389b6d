# Dual coordinate descent of regularised linear models (Hsieh et al., ICML 2008), shared by workers as PASSCoDe (2015).
# default problem: logistic_regression, since coordinate descent needs a linear model
defaults:
  - schedule: constant
  - _self_

_target_: algorithms.coordinate_descent.DualCoordinateDescent
learning_rate: 1.0  # fraction of the way to the maximum along a dual variable, in (0, 1]
batch_size: 1  # samples per update: 1
sharing: shared  # shared, replica_per_worker, replica_per_node or hot_replica (of the hottest coordinates only)
layout: as_given  # memory layout of the model; only hogwild and sgld support other layouts
merge: delta_sum  # how replicas are merged: delta_sum or ring
merge_every: 8192  # samples that a worker processes between two merges of its replica; with too many, delta_sum diverges
hot_coordinates: 1024  # coordinates that hot_replica replicates
locking: atomic  # none (PASSCoDe-Wild), atomic (-Atomic), global_spin, global_mutex, per_coordinate (-Lock) or round_robin
precision: full  # precision of the weights: must be full (problem.dtype)
quantum: 0.0625  # no effect with this algorithm: quantization scale of an int8 model
gradient_delay_s: 0.0  # artificial delay in s of every gradient that a native kernel computes
