# gloo, the library of CPUs, inside one machine
_target_: hardware.simulated.network.protocol.Gloo
algorithms: {}                         # instead of gloo's own choice: {all_reduce: halving_doubling}
segment_bytes: 1048576                 # bytes at most of a pipelined step; gloo/allreduce.cc
segments: 2                            # of a rank's part at least; gloo/allreduce.cc
in_flight: 2                           # segments under way together; gloo/allreduce.cc
setup_s: 0.0                           # s before the first step; contained in the links' latency
own_setup_s: {}                        # the same beyond setup_s, by kind of collective: {all_reduce: 3.0e-5}
own_byte_s: {}                         # the same for each byte of the payload: {all_gather: 2.0e-10}
overhead_s: 0.0                        # s of every transfer; contained in the links' latency
gap_s: 0.0                             # s that a transfer takes at least to leave, since a core handles each; assumed: none
efficiency: 1.0                        # payload of the bytes on the wire: loopback has no frames
rendezvous: true                       # a sender waits for its receiver's notice, a latency more; gloo/transport/tcp/pair.cc
threads: 2                             # collectives of a group at a time, the others queue; torch's ProcessGroupGloo.cpp
window_bytes: 3145728                  # that a connection moves in a round trip: half of tcp_rmem's 6 MiB (Linux, ip-sysctl.rst); measured: 3.0 MiB
first_window_bytes: null               # that a new connection moves in its first round trip, then twice as much in each; null: loopback has no round trips to wait for
buffer_bytes: 0.0                      # of the largest message that its sender need not wait for; none: over loopback, sending includes delivering
call_s: 0.0                            # s in which a rank's core begins a collective, a send or a receive; contained in the links' latency
after_computing_s: 0.0                 # s that an exchange costs a rank which has computed since its last one; assumed: none
skew: 0.0                              # part of its computing for which a rank waits at the next collective, as cores differ in speed; assumed: none
core_share: 0.0                        # of an exchange's time, for which it needs the cores of its ranks; assumed: none
message_share: null                    # the same for messages from rank to rank; null: as core_share
slice_s: 0.0                           # s for which a worker that computes keeps its core from its background activity, at most; assumed: none
