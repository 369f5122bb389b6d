# One core of this machine, as `twinclock calibrate` has measured it
defaults:
  - shared/roofline@_here_
  - _self_

flops_per_s:                           # flop/s that large matmuls reach, by dtype
  float16: ${calibrated:compute.flops_per_s.float32}   # assumed: as float32
  bfloat16: ${calibrated:compute.flops_per_s.float32}  # same
  float32: ${calibrated:compute.flops_per_s.float32}
  float64: ${calibrated:compute.flops_per_s.float64}
memory_bytes_per_s: ${calibrated:compute.memory_bytes_per_s}    # bytes/s of one core alone
operator_overhead_s: ${calibrated:compute.operator_overhead_s}  # s of an eager torch operator
nonzero_s: ${calibrated:compute.nonzero_s}                      # s per nonzero of the sparse kernel
backward_overhead_s: ${calibrated:compute.backward_overhead_s}  # s of an operator of a backward pass beyond operator_overhead_s; negative: the engine is quicker than Python
batch_overhead_s: ${calibrated:compute.batch_overhead_s}        # overhead of a batch in s, on top of its operators
operator_launch_s: ${calibrated:compute.operator_launch_s,{}}   # extra launch overhead of operators in s, by torch's name
operator_efficiency: ${calibrated:compute.operator_efficiency,{}}  # fraction of flops_per_s that operators reach, by torch's name
operator_byte_s: ${calibrated:compute.operator_byte_s,{}}       # extra s of operators for each byte that they read or write, by torch's name
operator_row_s: ${calibrated:compute.operator_row_s,{}}         # extra s of operators for each row, by torch's name or "elementwise"
view_s: ${calibrated:compute.view_s,0.0}                        # s to make a view of a tensor
cached_bytes_per_s: ${calibrated:compute.cached_bytes_per_s,{}}    # bytes/s of operators whose tensors fit a cache, by its size in bytes
host_bytes_per_s: ${calibrated:compute.host_bytes_per_s}        # bytes/s of all cores together
phase_s: ${calibrated:compute.phase_s,0.0}                      # Python overhead in s of a phase of FSDP, DDP, a pipeline or an optimizer
own_phase_s: ${calibrated:compute.own_phase_s,{}}               # phase_s for particular kinds of phases
backward_start_s: ${calibrated:compute.backward_start_s,0.0}    # overhead of a backward pass in s, on top of its operators
warm_up_s: ${calibrated:compute.warm_up_s,0.0}                  # extra s of a worker's first backward pass
