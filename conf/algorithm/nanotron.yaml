# parallel_3d with the settings of nanotron: float32 master weights and gradients, ZeRO-1, few fused kernels.
# As in huggingface/nanotron at 2411b022a7: examples/config_tiny_llama.yaml, models/llama.py, parallel/tensor_parallel.
defaults:
  - parallel_3d
  - override optimizer: adamw
  - _self_

sequence_parallel: auto  # shard activations along the sequence dimension where layers are not split (tp_mode: REDUCE_SCATTER); auto: if the model allows it
tensor_overlap: backward  # collectives of tensor parallelism that overlap matmuls: none; backward, as with tp_linear_async_communication; all
master_weights: true  # with problem.dtype=bfloat16, the optimizer updates a float32 copy of the weights
float32_gradients: true  # with problem.dtype=bfloat16, gradients are accumulated and reduced in float32 (accumulate_grad_in_fp32)
distributed_optimizer: true  # shard master weights and optimizer state along the data axis (zero_stage: 1); false for zero_stage: 0
all_reduce_gradients: true  # ZeRO-1 all-reduces whole gradients (reduce_scatter=False in trainer.py)
overlap_gradients: true  # without ZeRO-1, gradients are all-reduced during the last backward pass (make_ddp in trainer.py); here not in a pipeline
checkpoint_early_stop: false  # activation checkpointing recomputes a block to its end, as recompute_layer does
balance: flops  # stages have about the same matmul flops, counting those of the head
max_grad_norm: 1.0  # clip the gradient of each step to this global norm; null for no clipping
fused: partial  # simulated GPUs are timed with kernels for norms, rotary embeddings and the optimizer, and all else eager; real runs compile their blocks with torch.compile
attention_kernel: flash  # the default of hardware.compute.kernels.attention: FlashAttention-2; null for the GPU's own choice
