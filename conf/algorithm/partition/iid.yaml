# Equal shards of the shuffled training set
_target_: harness.sampling.splits.IID
