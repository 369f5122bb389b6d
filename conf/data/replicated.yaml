# Every worker draws from the whole data set, in an order of its own.
_target_: harness.sampling.policies.Replicated
order: index  # sampling order. index: shuffled every epoch; storage: no shuffling
