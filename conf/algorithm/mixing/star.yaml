# Every worker averages with rank 0
_target_: algorithms.parts.mixing.graphs.Star
weighting: metropolis  # metropolis (doubly stochastic) or uniform (column stochastic)
