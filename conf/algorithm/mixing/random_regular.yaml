# Every worker averages with its neighbours in a random regular graph
_target_: algorithms.parts.mixing.graphs.RandomRegular
weighting: metropolis  # metropolis (doubly stochastic) or uniform (column stochastic)
degree: 4  # neighbours of each worker; degree + 1 workers or fewer are all connected
seed: 0  # seed of the random graph
