# The workers of a replica each hold the whole model, and average their gradients at every step
_target_: algorithms.inner.InnerAllReduce
num_workers: ${workers_together:2}  # workers of one replica; by default those of a simulated site, else of a simulated host, else 2
