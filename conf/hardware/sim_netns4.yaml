# Simulated twin of netns4, with the cores of this machine; calibrated at first use
defaults:
  - compute: here
  - protocol: gloo
  - network: namespaces
  - _self_

_target_: hardware.simulated.machine.Simulated
num_workers: 4                         # hosts, one worker each
network:
  _target_: hardware.simulated.network.topologies.Switch
  background: {}                       # constant background traffic in bytes/s, by link: {host3.up: 6.0e5}
  changes: {}                          # bandwidth factors by link and by the virtual time in s at which they start: {host3.up: {5.0: 0.1, 9.0: 0.0}}
protocol:
  first_window_bytes: 14480            # TCP slow start: initial window in bytes, doubled every round trip: 10 packets (RFC 6928)
  envelope_bytes: 400.0                # further bytes on the wire for every transfer; measured: a host's counters during collectives of torch 2.13
  overhead_s: 3.0e-5                   # s of every transfer: estimated from collectives of 64 KiB measured at 1 Gb/s on an AMD EPYC, checked with 256 bytes
  gap_s: 7.0e-5                        # minimum s to send a transfer from a dedicated core: estimated from the same measured collectives
memory: null                           # workers share no memory
cores: ${calibrated:machine.cores,${calibrated:memory.cores_per_socket}}  # number of cores that the hosts share: those of this machine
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
