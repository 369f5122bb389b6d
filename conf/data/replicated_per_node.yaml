# Like partitioned, with a copy of the dataset in the memory of each NUMA node.
_target_: harness.sampling.policies.ReplicatedPerNode
order: index  # sampling order. index: shuffled every epoch; storage: no shuffling; permuted: like index, with the rows copied into that order
