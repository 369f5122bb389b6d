# Simulated machine of two AMD EPYC 7742 with 64 cores each, in complexes of 4 that share a cache
defaults:
  - compute: cascade_lake_core
  - memory: epyc_7742
  - protocol: gloo_loopback
  - _self_

_target_: hardware.simulated.machine.Simulated
num_workers: 16                        # workers, at most 128; null for one per core
compute:                               # one of the 64 cores of compute/epyc_socket.yaml
  flops_per_s:                         # peak by dtype, flop/s
    float16: 7.2e10                    # as float32, in which such a core computes it; assumed
    bfloat16: 7.2e10                   # same
    float32: 7.2e10                    # 2.25 GHz x 2 AVX2 units x 8 lanes x 2 flops
    float64: 3.6e10                    # half of float32
  memory_bytes_per_s: 1.41e10          # bytes/s of one core alone; assumed: as on Cascade Lake
  host_bytes_per_s: 4.096e11           # bytes/s of all cores together: two sockets with eight channels of DDR4-3200
network:
  _target_: hardware.simulated.network.topologies.Switch
  background: {}                       # constant background traffic in bytes/s, by link: {host3.up: 6.0e7}
  changes: {}                          # bandwidth factors by link and by the virtual time in s at which they start: {host3.up: {5.0: 0.1, 9.0: 0.0}}
  latency_s: 1.0e-5                    # s between workers of this machine; assumed: TCP over loopback
  bandwidth_bytes_per_s: 2.5e9         # bytes/s per worker in each direction; assumed: loopback TCP of one core
cores: null                            # number of cores that the workers share; null: each has its own
stragglers: {}                         # slowdown factor of compute time, by rank: {3: 4.0} is four times as slow
slowdowns: {}                          # slowdown factors by rank and by the virtual time in s at which they start: {3: {10.0: 4.0, 18.0: 1.0}}
deaths: {}                             # virtual time in s at which a rank dies: {3: 10.0}
collapse: auto                         # with fake tensors, simulate one rank of each set of symmetric ranks; none: simulate every rank
replay_equal_work: true                # with fake tensors on GPUs, record equal blocks and micro-batches once and replay them; false runs each
compute_from_rank: {}                  # mixed GPU types, each by its first rank (GPUs only): +hardware/compute@hardware.compute_from_rank.8=a100
start_s: 0.0                           # s until a worker begins its set-up; assumed: none
meeting_s: 0.0                         # s from the arrival of the last worker at a barrier until all continue; assumed: none
values_on: 1                           # where tensors really are: a number of CPU threads, or cuda for one real GPU, whose virtual times are usually within 2%
tf32: null  # for GPUs: whether float32 matmuls and convolutions get the rate of TF32; null: as in torch
