# Simulated machine of four sockets with 16 cores each and coherent caches, every socket one hop from every other
defaults:
  - compute: cascade_lake_core
  - memory: cascade_lake
  - protocol: gloo_loopback
  - _self_

_target_: hardware.simulated.machine.Simulated
num_workers: 8                         # workers, at most 64; null for one per core
network:
  _target_: hardware.simulated.network.topologies.Switch
  background: {}                       # constant background traffic in bytes/s, by link: {host3.up: 6.0e7}
  changes: {}                          # bandwidth factors by link and by the virtual time in s at which they start: {host3.up: {5.0: 0.1, 9.0: 0.0}}
  latency_s: 1.0e-5                    # s between workers of this machine; assumed: TCP over loopback
  bandwidth_bytes_per_s: 2.5e9         # bytes/s per worker in each direction; assumed: loopback TCP of one core
memory:
  # One number for all pairs of sockets: with a link for every pair, Intel's MLC found 194 to 202 ns between any two of four
  # sockets of a Xeon E7-4800 and 135 ns within one (Intel, Memory Latencies on Intel Xeon Processor E5-4600 and E7-4800
  # product families, software.intel.com, 28 January 2014). Of four Cascade Lake sockets with such a mesh we know no
  # published matrix: assumed, a hop costs what it costs between two. Machines of several hops (rings, such as the E5-4600)
  # have no preset: cross_socket_s, remote_memory_s and remote_bytes_per_s are one number each.
  sockets: 4                           # sockets
  cores_per_socket: 16                 # cores; assumed
  shared_cache_bytes: 23068672         # bytes of the cache that the cores of a socket share: 1.375 MiB a core (Intel, support article 000027820)
  local_bytes_per_s: 7.07e9            # bytes/s of a core: 113.1 GB/s from the own socket's memory over 16 cores, assumed
  remote_bytes_per_s: 2.14e9           # bytes/s of a core: 34.3 GB/s from another socket's memory over 16 cores, assumed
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
