# One core of an Intel Core i7-1165G7 laptop
_target_: hardware.simulated.compute.Roofline
jitter: none                           # random factor of every charge: none, exponential or lognormal(<sigma>), of mean 1
streams: false                         # a CPU, which computes or waits
flops_per_s:                           # peak by dtype, flop/s
  float16: 8.96e10                     # as float32, in which such a core computes it; assumed
  bfloat16: 8.96e10                    # same
  float32: 8.96e10                     # 2.8 GHz (Intel ARK) x 1 AVX-512 unit x 16 lanes x 2 flops
  float64: 4.48e10                     # half of float32
peak_flops_per_s: {}                   # of the data sheet, by dtype, where flops_per_s is less
matmul_precision: null                 # rate of products, convolutions and attention, by a name above such as tf32: speed alone, no value is rounded; null for that of their dtype
memory_bytes_per_s: 2.0e10             # bytes/s; assumed: one core of 68.3 GB/s of LPDDR4x-4266 (Intel ARK)
operator_overhead_s: 1.1e-5            # s; assumed: as measured on a Xeon of 2.1 GHz (Sapphire Rapids, h200.yaml), operators called alone
nonzero_s: 1.66e-9                     # s per nonzero of the sparse kernel; assumed: as measured on one Zen 5 core
kernel_latency_s: 0.0                  # s; a CPU has no device to start a kernel on
backward_overhead_s: 0.0               # s; none beyond operator_overhead_s
attention_efficiency: 1.0              # assumed: as products
memory_bytes: null                     # nothing is said of what a core may use of its host's
link_bytes_per_s: null                 # an accelerator's, to the others in its host
switch_efficiency: 0.0                 # an accelerator's, whose switch adds up
gpu: null                              # an accelerator's: what scripts for GPUs find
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
