# Every NUMA node holds a shard of the dataset, whose samples its own workers use once per epoch.
_target_: harness.sampling.policies.ShardedPerNode
order: index  # sampling order. index: shuffled every epoch; storage: no shuffling; permuted: like index, with the rows copied into that order
