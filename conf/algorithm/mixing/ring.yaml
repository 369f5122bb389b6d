# Every worker averages with the one before and the one after it
_target_: algorithms.parts.mixing.graphs.Ring
weighting: metropolis  # metropolis (doubly stochastic) or uniform (column stochastic)
