# Every worker averages with its neighbours in the graph of a file
_target_: algorithms.parts.mixing.any_graph.EdgeFile
weighting: metropolis  # metropolis (doubly stochastic) or uniform (column stochastic)
path: null  # a file with lines such as 0 1 or 1,2, from 0 or from 1; it may have comments and begin with a node count
directed: false  # true: the first node of a line only sends to the second
graphs: 1  # graphs that steps use in turn; above 1, each has the workers shuffled over the file's nodes
seed: 0  # seed of the shuffles
