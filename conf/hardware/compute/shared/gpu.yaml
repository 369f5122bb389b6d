# The settings of all GPUs, unless a GPU's own file has others.
# In the files of GPUs and of NCCL, a source such as microsoft/vidur is a repository on GitHub. The measurements are in:
#   microsoft/vidur            data/profiling
#   ai-dynamo/aiconfigurator   systems/data, at commit 095f58a51
#   MooreThreads/SimuMax       configs/system
#   stas00/ml-engineering      compute and network
streams: true                          # an accelerator: the host queues operators on streams, which run asynchronously
fused: ${oc.select:algorithm.fused,${oc.select:algorithm.inner.fused,false}}  # true prices norms, rotary embeddings, activations, losses and optimizers as fused kernels, in time and memory, as with torch.compile or Megatron-LM; partial only norms, rotary embeddings and optimizers; false as eager PyTorch
kernel_latency_s: 1.7e-6               # s; measured on an H200, an addition to one element; assumed for other GPUs
attention_efficiency: null             # fraction of flops_per_s that attention reaches at any shape; null: as `kernels` says
operator_launch_s:                     # extra launch overhead of operators in s, by torch's name
  native_batch_norm: 1.7e-5            # the smallest BatchNorm takes 50 us, of which its three operators have 33 (xwang233/code-snippet)
  native_batch_norm_backward: 1.7e-5   # assumed: the same for each call of cuDNN
  convolution: 1.7e-5                  # same
  convolution_backward: 4.5e-5         # same: it makes two calls
gpu:                                   # properties of the simulated CUDA device; null hides it from a launched script
  _target_: hardware.simulated.costs.gpu.properties.Gpu
  pinned_bytes_per_s: 2.75e10          # bytes/s to and from pinned memory of the host, each way; assumed: half of an H100's, as PCIe 4 is of PCIe 5
  pageable_bytes_per_s: 1.1e10         # bytes/s to and from pageable memory; assumed: same
  host_flops_per_s: 7.2e10             # flop/s of one core of its host, float32; assumed: 2.25 GHz x 2 AVX2 units x 8 lanes x 2 flops (epyc_socket.yaml)
  host_memory_bytes_per_s: 1.41e10     # bytes/s of that core; assumed: as cascade_lake_core.yaml
kernels:                               # how the rates of kernels depend on their shapes
  _target_: hardware.simulated.costs.gpu.kernels.Kernels
  attention: ${of_algorithm:attention_kernel,flash}  # kernel of scaled_dot_product_attention: flash (FlashAttention-2), unfused, and where the GPU's file has them cudnn (also for FlashAttention-3) and flash1
  unaligned_flops_per_s: 8.0e11        # flop/s of a multiprocessor in a matmul with rows of odd length; measured by others: 8.6e11 on an RTX 4090 (pytorch/pytorch, issue 181718), 7.4e11 on an H200 (profiling notes in a copy of the project FastWAM: 72,000 x 3,072 x 3,072 takes 1.7 ms aligned and 14.2 ms unaligned); assumed: twice that for multiples of 2, and four times for those of 4
  attention_tile_keys:                 # fixed cost of a tile of 128 queries, as a number of further keys
    flash: 205                         # measured by others on an A100, and 214 on an L40S (ai-dynamo/aiconfigurator)
    flash1: 205                        # assumed: as flash
    cudnn: 375                         # measured by others on an H100, FlashAttention-3 (ai-dynamo/aiconfigurator)
  attention_softmax_size:              # cost of the softmax, as a number of further elements of each head
    flash: 16                          # heads of 64 reach 0.9 of the rate of heads of 128 on an L40S (ai-dynamo/aiconfigurator)
    flash1: 16                         # assumed: as flash
    cudnn: 50                          # they reach 0.78 of it on an H200 (experiments/benchmarks/accelerator.py)
