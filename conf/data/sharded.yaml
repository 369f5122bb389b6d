# Every worker has an equal, random shard of the samples, and trains only on that.
_target_: harness.sampling.local_policies.Sharded
order: index  # sampling order. index: each worker reshuffles its shard for every pass; storage: no shuffling
