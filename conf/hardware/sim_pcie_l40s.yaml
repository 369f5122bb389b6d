# Simulated L40S GPUs, four per host on PCIe 4, Ethernet between hosts
# Each GPU has its own link at full rate: a slow PCIe switch or a second socket is not modelled.
defaults:
  - compute: l40s
  - protocol: nccl
  - _self_

_target_: hardware.simulated.machine.Simulated
num_workers: 4                         # GPUs, one worker each
network:
  _target_: hardware.simulated.network.topologies.Rails
  background: {}                       # constant background traffic in bytes/s, by link: {card3.up: 6.0e7}
  changes: {}                          # bandwidth factors by link and by the virtual time in s at which they start: {card3.up: {5.0: 0.1, 9.0: 0.0}}
  devices_per_host: 4                  # GPUs of one host: as in AWS's g6e.12xlarge
  inside_latency_s: 0.0                # s; included in hardware.protocol.inside_overhead_s
  inside_bandwidth_bytes_per_s: ${of_device:link_bytes_per_s,2.4e10} # bytes/s of a GPU in each direction: as its device file says, else PCIe 4 x16
  latency_s: 0.0                       # s; included in hardware.protocol.overhead_s
  bandwidth_bytes_per_s: 3.125e9        # bytes/s of each GPU's share of its host's one NIC: 100 Gb/s / 4 (AWS's table of instance types)
compute_from_rank: {}                  # mixed GPU types, each by its first rank: +hardware/compute@hardware.compute_from_rank.2=a100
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
