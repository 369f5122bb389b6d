# Every worker has some of the data's own users, such as speakers, and trains only on their samples.
_target_: harness.sampling.local_policies.ByPartition
order: index  # sampling order. index: each worker reshuffles its shard for every pass; storage: no shuffling
weights: equal  # how the workers' gradients count. equal: all the same; size: by the sizes of their shards, so that training minimises train/loss; size is taken unless you set this
partition:  # the rule that assigns samples to workers
  _target_: harness.sampling.splits.ByUser  # or your own subclass of twinclock.Split
