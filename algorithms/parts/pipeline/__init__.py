"""Pipeline parallelism: splits a chain of layers into stages, and runs micro-batches through them."""
