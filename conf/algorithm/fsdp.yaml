# torch's FSDP2: every worker keeps a shard of the model and all-gathers one block at a time (Zhao et al., 2023).
defaults:
  - optimizer: sgd
  - schedule: constant
  - _self_

_target_: algorithms.fsdp.FSDP
learning_rate: ${problem.minibatch_learning_rate}  # learning rate
batch_size: ${problem.minibatch_size}  # samples per worker and step
linear_scaling: false  # multiply the learning rate by the number of workers: the linear scaling rule (Goyal et al., section 2.1)
reshard_after_forward: true  # free each layer after its forward pass, and gather it again for the backward pass; false gathers it once a step
shard_size: 0  # HSDP: shard the model within groups of this many neighbouring ranks, and replicate it across groups; 0: all workers
prefetch: 0  # number of layers to all-gather in advance; 0: torch's default prefetching
min_block_parameters: 0  # blocks with fewer parameters are gathered together, once a step, and stay gathered during it
checkpointing: false  # activation checkpointing: true recomputes each block in the backward pass; selective keeps attention and every second matmul; attention recomputes only attention
checkpoint_early_stop: true  # stop recomputing a block once the backward pass has all that it needs
param_dtype: null  # mixed precision: dtype of gathered parameters and of their computation, such as bfloat16; null: problem.dtype
reduce_dtype: null  # dtype in which gradients are reduced; null: param_dtype
shard_frozen: false  # shard frozen parameters too: less memory, but each pass gathers them
accumulate: 1  # gradient accumulation: number of micro-batches that a worker's batch is split into
max_grad_norm: null  # clip the gradient of each step to this global norm; null for no clipping
autocast: null  # mixed precision: bfloat16 runs forward passes under torch.autocast
float8: false  # linear layers and experts multiply in float8: tensorwise (or true), rowwise, blockwise or mxfp8 scales (docs/guides/splitting.md)
float8_skip: []  # modules that keep their dtype besides the output layer, as patterns of names: ["*.k_proj", model.layers.0]
