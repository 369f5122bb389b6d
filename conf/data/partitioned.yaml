# One global order of samples is divided among the workers: each sample is used once per epoch.
_target_: harness.sampling.policies.Partitioned
order: index  # sampling order. index: shuffled every epoch; storage: no shuffling; permuted: like index, with the rows copied into that order
