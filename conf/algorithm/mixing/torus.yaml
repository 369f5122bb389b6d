# Every worker averages with its neighbours in a grid that wraps around
_target_: algorithms.parts.mixing.graphs.Torus
weighting: metropolis  # metropolis (doubly stochastic) or uniform (column stochastic)
