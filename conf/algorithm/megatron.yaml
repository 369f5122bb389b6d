# parallel_3d with the settings of Megatron-LM: float32 master weights and gradients, a distributed optimizer, fused kernels.
defaults:
  - parallel_3d
  - override optimizer: adamw
  - _self_

sequence_parallel: auto  # shard activations along the sequence dimension where layers are not split; auto: if the model allows it
tensor_overlap: backward  # collectives of tensor parallelism that overlap matmuls: none; backward, as Megatron-LM by default; all, as with its --tp-comm-overlap
master_weights: true  # with problem.dtype=bfloat16, the optimizer updates a float32 copy of the weights
float32_gradients: true  # with problem.dtype=bfloat16, gradients are accumulated and reduced in float32
distributed_optimizer: true  # shard master weights and optimizer state along the data axis (ZeRO-1)
checkpoint_early_stop: false  # activation checkpointing recomputes a block to its end, as Megatron-LM does
balance: blocks  # every stage has the same number of blocks, plus the embedding (first) or the head (last); flops balances them better
max_grad_norm: 1.0  # clip the gradient of each step to this global norm; null for no clipping
fused: true  # simulated GPUs are timed as if kernels were fused, as in Transformer Engine; real runs compile their blocks with torch.compile
float8_cache: true  # with float8, cast weights once a step, as Transformer Engine does, for 2 more bytes a weight
