# Primal coordinate descent of smooth linear models on shared margins (Shalev-Shwartz and Tewari, JMLR 2011).
# default problem: logistic_regression, since coordinate descent needs a linear model
defaults:
  - schedule: constant
  - _self_

_target_: algorithms.coordinate_descent.CoordinateDescent
learning_rate: 1.0  # fraction of a feature's safe step size 1 / L_j, in (0, 1]
batch_size: 1  # features per update: 1
sharing: shared  # how workers hold the margins: must be shared
layout: as_given  # memory layout of the model; only hogwild and sgld support other layouts
merge: delta_sum  # no effect with this algorithm: how replicas are merged
merge_every: 8192  # no effect with this algorithm: samples between two merges
hot_coordinates: 1024  # no effect with this algorithm: coordinates that hot_replica replicates
locking: atomic  # none, atomic, global_spin, global_mutex, per_coordinate or round_robin
precision: full  # precision of weights and margins: must be full (problem.dtype)
quantum: 0.0625  # no effect with this algorithm: quantization scale of an int8 model
gradient_delay_s: 0.0  # artificial delay in s of every gradient that a native kernel computes
