# gloo, the backend for CPUs, over Ethernet
_target_: hardware.simulated.network.gloo.Gloo
algorithms: {}                         # algorithms of collectives that override gloo's choice: {all_reduce: halving_doubling}
segment_bytes: 1048576                 # largest segment of a pipelined step, in bytes; gloo/allreduce.cc
segments: 2                            # minimum number of segments in a rank's chunk; gloo/allreduce.cc
in_flight: 2                           # segments in flight at once; gloo/allreduce.cc
setup_s: 0.0                           # s before the first step; included in the links' latency
own_setup_s: {}                        # extra s on top of setup_s, by kind of collective: {all_reduce: 3.0e-5}
own_byte_s: {}                         # extra s for each byte of the payload, by kind of collective: {all_gather: 2.0e-10}
overhead_s: 0.0                        # s of every transfer; included in the links' latency
gap_s: 0.0                             # minimum s to send a transfer, since a core handles each; assumed: none
efficiency: 0.941                      # payload as a fraction of the bytes on the wire: 1,448 of an Ethernet frame's 1,538, TCP with time stamps (IEEE 802.3)
envelope_bytes: 0.0                    # further bytes on the wire for every transfer; assumed: none, though the measured 400 bytes matter for small tensors below 1 Gb/s
rendezvous: true                       # a sender waits until the receiver is ready, which adds one latency; gloo/transport/tcp/pair.cc
threads: 2                             # concurrent collectives of a group; the others queue; torch's ProcessGroupGloo.cpp
window_bytes: 3145728                  # TCP window, in bytes per round trip: half of tcp_rmem's 6 MiB (Linux, ip-sysctl.rst); measured: 3.0 MiB
first_window_bytes: null               # TCP slow start: initial window in bytes, doubled every round trip; null: no slow start, which costs a run only a few round trips
buffer_bytes: 4194304                  # send buffer in bytes: sends up to this size do not block: the end of tcp_wmem (Linux, ip-sysctl.rst)
call_s: 0.0                            # CPU time in s to start a collective, a send or a receive; included in the links' latency
after_computing_s: 0.0                 # extra s of a collective or send/recv on a rank that has computed since its last one; assumed: none
skew: 0.0                              # fraction of its compute time for which a rank waits at the next collective, as cores differ in speed; assumed: none
core_share: 0.0                        # fraction of a collective's time for which it needs the cores of its ranks; assumed: none
message_share: null                    # core_share for send/recv; null: as core_share
slice_s: 0.0                           # time slice: longest time in s that a worker's background activity waits for the core; assumed: none
