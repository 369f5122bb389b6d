# Every worker sends to the one 1, 2, 4, ... ranks further on, in turn; directed, changes with time
_target_: algorithms.parts.mixing.graphs.OnePeerExponential
weighting: metropolis  # metropolis (doubly stochastic) or uniform (column stochastic)
