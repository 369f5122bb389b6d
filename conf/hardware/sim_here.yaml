# Simulated twin of this machine, with as many workers as hardware=cpu starts; calibrated at first use
defaults:
  - compute: here
  - memory: here
  - protocol: gloo_loopback
  - _self_

_target_: hardware.simulated.machine.Simulated
num_workers: null                      # workers; null for one per core, as hardware=cpu
transport: auto                        # as in hardware=cpu: shared_memory, gloo, or auto for shared memory where it is calibrated
network:
  _target_: hardware.simulated.network.topologies.Switch
  background: {}                       # constant background traffic in bytes/s, by link: {host1.up: 6.0e7}
  changes: {}                          # bandwidth factors by link and by the virtual time in s at which they start: {host1.up: {5.0: 0.1, 9.0: 0.0}}
  latency_s: ${calibrated:${..protocol.transport}.network.latency_s}  # s from worker to worker
  bandwidth_bytes_per_s: ${calibrated:${..protocol.transport}.network.bandwidth_bytes_per_s}  # bytes/s per worker in each direction
protocol:
  transport: ${calibrated:transport.${..transport}}  # the transport in effect
  setup_s: ${calibrated:${.transport}.protocol.setup_s,0.0}  # s before the first step of a collective or send/recv
  own_setup_s: ${calibrated:${.transport}.protocol.own_setup_s,{}}  # extra s on top of setup_s, by kind of collective
  own_byte_s: ${calibrated:${.transport}.protocol.own_byte_s,{}}  # extra s for each byte of the payload, by kind of collective
  call_s: ${calibrated:${.transport}.protocol.call_s,0.0}  # CPU time in s to start a collective, a send or a receive
  after_computing_s: ${calibrated:${.transport}.protocol.after_computing_s}  # extra s of a collective or send/recv on a rank that has computed since its last one
  skew: ${calibrated:${.transport}.protocol.skew,0.0}  # fraction of its compute time for which a rank waits at the next collective, as cores differ in speed
  core_share: ${calibrated:${.transport}.protocol.core_share}  # fraction of a collective's time for which it needs the cores of its ranks
  message_share: ${calibrated:${.transport}.protocol.message_share,${.core_share}}  # core_share for send/recv
  slice_s: ${calibrated:${.transport}.protocol.slice_s,0.0}  # time slice: longest time in s that a worker's background activity waits for the core
cores: null                            # number of cores that the workers share; null: each has its own
stragglers: {}                         # slowdown factor of compute time, by rank: {1: 4.0} is four times as slow
slowdowns: {}                          # slowdown factors by rank and by the virtual time in s at which they start: {1: {10.0: 4.0, 18.0: 1.0}}
deaths: {}                             # virtual time in s at which a rank dies: {1: 10.0}
collapse: auto                         # with fake tensors, simulate one rank of each set of symmetric ranks; none: simulate every rank
replay_equal_work: true                # with fake tensors on GPUs, record equal blocks and micro-batches once and replay them; false runs each
compute_from_rank: {}                  # mixed GPU types, each by its first rank (GPUs only): +hardware/compute@hardware.compute_from_rank.8=a100
start_s: ${calibrated:machine.start_s}  # s until a worker begins its set-up
meeting_s: ${calibrated:machine.meeting_s} # s from the arrival of the last worker at a barrier until all continue
values_on: 1                           # where tensors really are: a number of CPU threads, or cuda for one real GPU, whose virtual times are usually within 2%
tf32: null  # for GPUs: whether float32 matmuls and convolutions get the rate of TF32; null: as in torch
