# Every worker has an equal, random shard of the samples, and trains only on that.
# Of a stream, it reads only the share that the stream gives to its rank (docs/guides/data.md).
_target_: harness.sampling.local_policies.Sharded
order: index  # sampling order. index: each worker reshuffles its shard for every pass; storage: no shuffling
weights: equal  # how the workers' gradients count. equal: all the same; size: by the sizes of their shards, so that training minimises train/loss
