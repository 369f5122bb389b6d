# parallel_3d with the settings of torchtitan: FSDP2 in mixed precision, selective activation checkpointing, torch.compile.
defaults:
  - parallel_3d
  - override optimizer: adamw
  - _self_

sequence_parallel: auto  # shard activations along the sequence dimension where layers are not split; auto: if the model allows it
shard_data: true  # shard the model along the data axis (FSDP2); false replicates it
master_weights: true  # with problem.dtype=bfloat16, the shards that the optimizer updates are float32
float32_gradients: true  # with problem.dtype=bfloat16, gradients are accumulated and reduced in float32
checkpointing: selective  # activation checkpointing: false; true recomputes blocks; selective keeps attention and every second matmul
balance: layers  # every stage has the same number of layers, counting embedding and head as one each; flops balances them better
max_grad_norm: 1.0  # clip the gradient of each step to this global norm; null for no clipping
fused: true  # real runs compile their blocks with torch.compile, and simulated GPUs are timed with fused kernels; false for eager mode
