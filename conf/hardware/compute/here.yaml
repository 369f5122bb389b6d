# One core of this machine, as `python -m harness.calibrate` has measured it
_target_: hardware.simulated.compute.Roofline
jitter: none                           # random factor of every charge: none, exponential or lognormal(<sigma>), of mean 1
streams: false                         # a CPU, which computes or waits
flops_per_s:                           # what large products reach by dtype, flop/s
  float16: ${calibrated:compute.flops_per_s.float32}   # assumed: as float32
  bfloat16: ${calibrated:compute.flops_per_s.float32}  # same
  float32: ${calibrated:compute.flops_per_s.float32}
  float64: ${calibrated:compute.flops_per_s.float64}
peak_flops_per_s: {}                   # of the data sheet, by dtype, where flops_per_s is less
matmul_precision: null                 # rate of products, convolutions and attention, by a name above: speed alone, no value is rounded; null for that of their dtype
memory_bytes_per_s: ${calibrated:compute.memory_bytes_per_s}    # bytes/s of one core alone
operator_overhead_s: ${calibrated:compute.operator_overhead_s}  # s of an eager torch operator
nonzero_s: ${calibrated:compute.nonzero_s}                      # s per nonzero of the sparse kernel
kernel_latency_s: 0.0                  # s; a CPU has no device to start a kernel on
backward_overhead_s: ${calibrated:compute.backward_overhead_s}  # s of an operator of a backward pass beyond operator_overhead_s; negative: the engine is quicker than Python
attention_efficiency: 1.0              # contained in operator_efficiency
memory_bytes: null                     # nothing is said of what a core may use of its host's
link_bytes_per_s: null                 # an accelerator's, to the others in its host
switch_efficiency: 0.0                 # an accelerator's, whose switch adds up
gpu: null                              # an accelerator's: what scripts for GPUs find
batch_overhead_s: ${calibrated:compute.batch_overhead_s}        # s that a batch takes beside its operators
operator_launch_s: ${calibrated:compute.operator_launch_s,{}}   # s that operators take to begin beyond others, by torch's name
operator_efficiency: ${calibrated:compute.operator_efficiency,{}}  # share of flops_per_s that operators reach, by torch's name
operator_byte_s: ${calibrated:compute.operator_byte_s,{}}       # s that operators take longer for each byte that they read or write, by torch's name
operator_row_s: ${calibrated:compute.operator_row_s,{}}         # s that operators take longer for each row, by torch's name or "elementwise"
view_s: ${calibrated:compute.view_s,0.0}                        # s to make a view of a tensor
cached_bytes_per_s: ${calibrated:compute.cached_bytes_per_s,{}}    # bytes/s of operators whose tensors have at most so many bytes together
host_bytes_per_s: ${calibrated:compute.host_bytes_per_s}        # bytes/s of all cores together
phase_s: ${calibrated:compute.phase_s,0.0}                      # s that a host takes for a phase of FSDP and the like, beside its operators
own_phase_s: ${calibrated:compute.own_phase_s,{}}               # the same for some kinds of phases
backward_start_s: ${calibrated:compute.backward_start_s,0.0}    # s that a backward pass takes beside its operators
warm_up_s: ${calibrated:compute.warm_up_s,0.0}                  # s that a worker's first backward pass takes beyond later ones
