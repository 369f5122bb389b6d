# NVIDIA B200 SXM 180 GB
_target_: hardware.simulated.compute.Roofline
jitter: none                           # random factor of every charge: none, exponential or lognormal(<sigma>), of mean 1
streams: true                          # an accelerator: the host issues ahead, streams execute
flops_per_s:                           # what large products reach by dtype, flop/s
  float8: 3.43e15                      # measured by others, 15360 x 3072 x 4096 (Bekman, Machine Learning Engineering, table of MAMF)
  float16: 1.75e15                     # assumed: as bfloat16
  bfloat16: 1.75e15                    # measured by others, 1792 x 3072 x 16128 (same)
  tf32: 8.8e14                         # assumed: the share of its peak that bfloat16 reaches
  float32: 5.8e13                      # assumed: as tf32
  float64: 2.9e13                      # assumed: as tf32
peak_flops_per_s:                      # dense (NVIDIA HGX B200, an eighth of the board), which MFU is a share of
  float8: 4.5e15                       # tensor cores: half of the sparse figure
  float16: 2.25e15                     # same
  bfloat16: 2.25e15                    # same
  tf32: 1.13e15                        # same
  float32: 7.5e13                      # without tensor cores
  float64: 3.7e13                      # same
matmul_precision: null                 # rate of products, convolutions and attention, by a name above such as tf32: speed alone, no value is rounded; null for that of their dtype
memory_bytes_per_s: 7.7e12             # bytes/s (NVIDIA HGX B200)
operator_overhead_s: 5.0e-6            # s; assumed: order of magnitude of one eager kernel launch
nonzero_s: null                        # there is no native kernel for it
kernel_latency_s: 1.7e-6               # s; assumed: as measured on an H200
backward_overhead_s: 0.0               # s; assumed: none beyond operator_overhead_s
attention_efficiency: 0.55             # assumed: as measured on an H200
memory_bytes: 1.8e11                   # bytes: 180 GB (NVIDIA HGX B200)
link_bytes_per_s: 7.218e11             # bytes/s to the others in its host, each way: 18 links of 4.01e10 (NCCL src/graph/topo.h, SM100_NVLINK_BW)
switch_efficiency: 0.709               # share of that at which the switch between them adds up (NVLink SHARP): 0.74 x 23/24 (NCCL src/graph/tuning.cc)
gpu:                                   # what scripts for GPUs find, which the launcher runs (docs/launcher.md)
  _target_: hardware.simulated.gpu.Gpu
  name: NVIDIA B200                    # as its driver says it
  capability: 10.0                     # compute capability
  num_multiprocessors: 148             # streaming multiprocessors
  pinned_bytes_per_s: 5.5e10           # bytes/s to and from pinned memory of the host, each way; assumed: as an H100 (h100.yaml), whose link is the same
  pageable_bytes_per_s: 2.2e10         # bytes/s to and from its other memory; assumed: same
  host_flops_per_s: 1.34e11            # flop/s of one core of its host, float32; assumed: as an H100's (h100.yaml)
  host_memory_bytes_per_s: 1.41e10     # bytes/s of that core; assumed: as cascade_lake_core.yaml
batch_overhead_s: 0.0                  # s that a batch takes beside its operators; assumed: none
operator_launch_s: {}                  # s that operators take to begin beyond others, by torch's name: {convolution: 2.0e-5}
operator_efficiency: {}                # share of flops_per_s that operators reach, by torch's name: {native_layer_norm: 0.1}
operator_byte_s: {}                    # s that operators take longer for each byte that they read or write, by torch's name
operator_row_s: {}                     # s that operators take longer for each row, by torch's name or "elementwise"; assumed: none
view_s: 0.0                            # s to make a view of a tensor; contained in operator_overhead_s
cached_bytes_per_s: {}                 # bytes/s of operators whose tensors have at most so many bytes together: {1.0e6: 1.0e11}
host_bytes_per_s: null                 # bytes/s of all workers of a host together; null: each has its own memory
phase_s: 0.0                           # s that a host takes for a phase of FSDP and the like, beside its operators; assumed: none
own_phase_s: {}                        # the same for some kinds of phases: {optimizer_step: 5.0e-5}
backward_start_s: 0.0                  # s that a backward pass takes beside its operators; assumed: none
warm_up_s: 0.0                         # s that a worker's first backward pass takes beyond later ones; assumed: none
