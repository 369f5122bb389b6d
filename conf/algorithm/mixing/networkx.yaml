# Every worker averages with its neighbours in a graph of networkx, fixed or drawn anew for each step
_target_: algorithms.parts.mixing.any_graph.Networkx
weighting: metropolis  # metropolis (doubly stochastic) or uniform (column stochastic)
generator: cycle_graph  # a function of networkx, such as random_regular_graph, or your own module.function
arguments: {}  # its arguments, as in +algorithm.mixing.arguments.d=4; n is the number of workers unless you set it
graphs: 1  # graphs that steps use in turn; each is drawn anew, or has its workers shuffled if the function takes no seed
seed: 0  # seed of the draws
