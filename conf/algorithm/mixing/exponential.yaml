# Every worker sends to those 1, 2, 4, ... ranks further on; directed
_target_: algorithms.parts.mixing.graphs.Exponential
weighting: metropolis  # metropolis (doubly stochastic) or uniform (column stochastic)
