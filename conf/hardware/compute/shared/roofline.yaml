# The settings of all devices with a roofline, unless a device's own file has others
_target_: hardware.simulated.costs.compute.Roofline
jitter: none                           # random factor of every compute time, with mean 1: none, exponential or lognormal(<sigma>)
streams: false                         # a CPU runs operators synchronously
peak_flops_per_s: {}                   # peak flop/s of the data sheet, by dtype, where flops_per_s is less
matmul_precision: null                 # rate of matmuls, convolutions and attention, by a name in flops_per_s such as tf32: it changes only the time, not the values; null for that of their dtype
operator_overhead_s: 1.1e-5            # s to start an operator; measured on a virtual Xeon of 2.1 GHz (Sapphire Rapids), operators called alone, median; assumed for other hosts
nonzero_s: null                        # this device runs no native kernel
kernel_latency_s: 0.0                  # s; a CPU has no device to start a kernel on
backward_overhead_s: 0.0               # s of an operator of a backward pass beyond operator_overhead_s; assumed: none
attention_efficiency: 1.0              # fraction of flops_per_s that attention reaches; assumed: as matmuls
memory_bytes: null                     # no memory limit is set
link_bytes_per_s: null                 # only for accelerators: bandwidth to the others in the host
link_ramp_s: 0.0                       # only for accelerators: s that a large collective loses until those links run at their rate
switch_efficiency: 0.0                 # fraction of link_bytes_per_s at which the host's switch reduces (NVLink SHARP); 0: it has no such switch
gpu: null                              # only for accelerators: properties of the simulated CUDA device
kernels: null                          # only for accelerators: how the rates of kernels depend on their shapes
fused: false                           # only for accelerators: price elementwise operators and reductions as fused kernels
batch_overhead_s: 0.0                  # overhead of a batch in s, on top of its operators; assumed: none
operator_launch_s: {}                  # extra launch overhead of operators in s, by torch's name: {convolution: 2.0e-5}
operator_efficiency: {}                # fraction of flops_per_s that operators reach, by torch's name: {native_layer_norm: 0.1}
operator_byte_s: {}                    # extra s of operators for each byte that they read or write, by torch's name
operator_row_s: {}                     # extra s of operators for each row, by torch's name or "elementwise"; assumed: none
view_s: 0.0                            # s to make a view of a tensor; contained in operator_overhead_s
cached_bytes_per_s: {}                 # bytes/s of operators whose tensors fit a cache, by its size in bytes: {1.0e6: 1.0e11}
host_bytes_per_s: null                 # bytes/s of all workers of a host together; null: each has its own memory
phase_s: 0.0                           # Python overhead in s of a phase of FSDP, DDP, a pipeline or an optimizer; assumed: none
own_phase_s: {}                        # phase_s for particular kinds of phases: {optimizer_step: 5.0e-5}
backward_start_s: 0.0                  # overhead of a backward pass in s, on top of its operators; assumed: none
warm_up_s: 0.0                         # extra s of a worker's first backward pass; assumed: none
