# Data servers: additional ranks hold the training set and stream minibatches to the workers, in the order of partitioned.
_target_: harness.sampling.streaming.Streamed
order: index  # sampling order. index: shuffled every epoch; storage: no shuffling
num_servers: 1  # ranks beyond the workers and the algorithm's own servers, each with the whole training set
prefetch: 2  # batches that a worker requests in advance; 0 for no prefetching
