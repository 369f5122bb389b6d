# The unweighted mean of each coordinate without its extremes (Yin et al., 2018); it gathers the updates as median does
_target_: algorithms.parts.combining.rules.TrimmedMean
fraction: 0.2  # fraction of the updates that is dropped at each end, below 0.5; their number is rounded down
