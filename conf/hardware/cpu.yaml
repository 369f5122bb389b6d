# The cores of this machine: pinned threads or processes, timed by the wall clock.
_target_: hardware.real.machine.RealMachine
num_workers: null  # workers; null for one per physical core, or per hardware thread with pin_policy=siblings; slow (efficiency) cores do not count
num_nodes: null  # sockets to use; null for every NUMA node there is
strict: false  # refuse virtual sockets, more workers than cores, and denied pinning or placement of memory, which otherwise get a note
pinning: true  # bind every worker to its own hardware threads (sched_setaffinity)
pin_policy: spread  # workers round robin over the sockets; fill: all cores of one socket before the next; siblings: all hardware threads of one core before the next
memory_policy: first_touch  # default NUMA policy of shared tensors and of the kernels' data: first_touch, interleave or bind:<node> (mbind)
intra_op_threads: 1  # torch threads, and cores, per worker
simd: null  # vector instructions of torch in worker processes: default (baseline x86-64), avx2 or avx512; null for the widest available
transport: auto  # how worker processes exchange tensors: shared_memory, or gloo (TCP); auto is shared_memory on Linux on x86-64
timeout_s: 300.0  # timeout of a collective, in s
stragglers: {}  # slowdown factor of compute time, by rank: {1: 4.0} is four times as slow; the rank waits for the rest
