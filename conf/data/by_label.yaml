# Every worker has a few shards of the samples sorted by label, and trains only on those (McMahan et al., 2017).
_target_: harness.sampling.local_policies.ByLabel
order: index  # sampling order. index: each worker reshuffles its shard for every pass; storage: no shuffling
weights: equal  # how the workers' gradients count. equal: all the same; size: by the sizes of their shards, so that training minimises train/loss
shards: 2  # shards per worker: about the number of labels that it sees
