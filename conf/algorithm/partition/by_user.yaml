# Every user of the data, such as a speaker, is a client (LEAF: Caldas et al., 2018)
_target_: harness.sampling.splits.ByUser
