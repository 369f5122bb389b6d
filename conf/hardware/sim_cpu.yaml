# Simulated machine of one socket with 8 cores and coherent caches
defaults:
  - compute: cascade_lake_core
  - memory: cascade_lake
  - protocol: gloo_loopback
  - _self_

_target_: hardware.simulated.machine.Simulated
num_workers: 4                         # workers; null for one per core
network:
  _target_: hardware.simulated.network.topologies.Switch
  background: {}                       # constant background traffic in bytes/s, by link: {host3.up: 6.0e7}
  changes: {}                          # bandwidth factors by link and by the virtual time in s at which they start: {host3.up: {5.0: 0.1, 9.0: 0.0}}
  latency_s: 1.0e-5                    # s between workers of this machine; assumed: TCP over loopback
  bandwidth_bytes_per_s: 2.5e9         # bytes/s per worker in each direction; assumed: loopback TCP of one core
memory:
  sockets: 1                           # with one socket, the settings for remote sockets have no effect
  memory_policy: first_touch           # default NUMA policy of tensors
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
