# The workers of a replica shard its model, as algorithm=fsdp does
_target_: algorithms.inner.InnerFSDP
num_workers: ${workers_together:2}  # workers of one replica; by default those of a simulated site, else of a simulated host, else 2
reshard_after_forward: true  # free each layer after its forward pass, and gather it again for the backward pass; false gathers it once a step
shard_size: 0  # HSDP: shard the model within groups of this many neighbouring ranks, and replicate it across groups; 0: all workers of the replica
prefetch: 0  # number of layers to all-gather in advance; 0: torch's default prefetching
checkpointing: false  # activation checkpointing: true recomputes each block in the backward pass; selective keeps attention and every second matmul; attention recomputes only attention
checkpoint_early_stop: true  # stop recomputing a block once the backward pass has all that it needs
param_dtype: null  # mixed precision: dtype of gathered parameters and of their computation, such as bfloat16; null: problem.dtype
reduce_dtype: null  # dtype in which gradients are reduced; null: param_dtype
shard_frozen: false  # shard frozen parameters too: less memory, but each pass gathers them
float8: false  # linear layers and experts multiply in float8: tensorwise (or true), rowwise, blockwise or mxfp8 scales (docs/guides/splitting.md)
float8_skip: []  # modules that keep their dtype besides the output layer, as patterns of names: ["*.k_proj", model.layers.0]
