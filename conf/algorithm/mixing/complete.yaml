# Every worker averages with all others
_target_: algorithms.parts.mixing.graphs.Complete
weighting: metropolis  # metropolis (doubly stochastic) or uniform (column stochastic)
