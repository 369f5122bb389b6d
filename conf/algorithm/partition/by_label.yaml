# Samples sorted by label and cut into shards, of which every client has a few (McMahan et al., 2017)
_target_: harness.sampling.splits.ByLabel
shards: 2  # shards per client; 2 in section 3
