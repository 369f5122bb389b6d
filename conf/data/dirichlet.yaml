# Every worker has a fraction of each label's samples, drawn from Dirichlet(alpha), and trains only on those (Hsu et al., 2019).
_target_: harness.sampling.local_policies.Dirichlet
order: index  # sampling order. index: each worker reshuffles its shard for every pass; storage: no shuffling
weights: equal  # how the workers' gradients count. equal: all the same; size: by the sizes of their shards, so that training minimises train/loss; size is taken unless you set this
alpha: 0.5  # concentration: if small, a worker sees few labels; if large, all workers have the same mix
