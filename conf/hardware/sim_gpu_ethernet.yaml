# Simulated V100 GPUs, eight per host on NVLink, which share one Ethernet card of 25 Gb/s
# For RDMA, set hardware.network.tcp_bytes_per_s=null hardware/protocol=nccl.
# A V100 lacks bfloat16. For mixed precision, set algorithm.autocast=bfloat16 hardware.compute.matmul_precision=float16.
defaults:
  - compute: v100
  - protocol: nccl_tcp
  - _self_

_target_: hardware.simulated.machine.Simulated
num_workers: 16                        # GPUs, one worker each
network:
  _target_: hardware.simulated.network.ethernet.SharedCard
  background: {}                       # constant background traffic in bytes/s, by link: {host1.up: 3.0e7}
  changes: {}                          # bandwidth factors by link and by the virtual time in s at which they start: {host1.up: {5.0: 0.1, 9.0: 0.0}}
  devices_per_host: 8                  # GPUs of one host
  inside_latency_s: 0.0                # s; included in hardware.protocol.inside_overhead_s
  inside_bandwidth_bytes_per_s: ${of_device:link_bytes_per_s,1.2e11} # bytes/s of a GPU in each direction: as its device file says, else a V100's
  latency_s: 3.0e-5                    # s; NCCL broadcasts 8 bytes over TCP in 38 to 46 us, with its own overheads (NVIDIA/nccl-tests, issue 82)
  bandwidth_bytes_per_s: 3.125e9       # nominal bytes/s of a host's one NIC in each direction: 25 Gb/s, as in AWS's p3.16xlarge
  tcp_bytes_per_s: 7.8e9               # a byte also takes 1 / this in the host's TCP; null for RDMA. The median of six all-reduces on cards of 25 to 100 Gb/s: 3.7e9 to 1.2e10 (NVIDIA/nccl, issues 209, 398, 450; nccl-tests, issue 83)
compute_from_rank: {}                  # mixed GPU types, each by its first rank: +hardware/compute@hardware.compute_from_rank.8=a100
memory: null                           # workers share no memory
cores: null                            # number of cores that the workers share; null: each has its own
stragglers: {}                         # slowdown factor of compute time, by rank: {3: 4.0} is four times as slow
slowdowns: {}                          # slowdown factors by rank and by the virtual time in s at which they start: {3: {10.0: 4.0, 18.0: 1.0}}
deaths: {}                             # virtual time in s at which a rank dies: {3: 10.0}
collapse: auto                         # with fake tensors, simulate one rank of each set of symmetric ranks; none: simulate every rank
start_s: 0.0                           # s until a worker begins its set-up; assumed: none
meeting_s: 0.0                         # s from the arrival of the last worker at a barrier until all continue; assumed: none
values_on: 1                           # where tensors really are: a number of CPU threads, or cuda for one real GPU, whose virtual times are usually within 2%
replay_equal_work: true                # with fake tensors on GPUs, record equal blocks and micro-batches once and replay them; false runs each: the same times and memory, far more slowly
tf32: null                             # true: float32 matmuls and convolutions get the rate of TF32, if the GPU has one; false: neither does; null: as in torch, only convolutions
