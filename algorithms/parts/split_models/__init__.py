"""What all techniques that split a model build on: traces, shards and their optimizer. `parallelize/` combines them."""
