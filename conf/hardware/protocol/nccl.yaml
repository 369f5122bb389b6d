# NCCL, the backend for GPUs
_target_: hardware.simulated.network.nccl.Nccl
algorithms: {}                         # algorithms of collectives that override NCCL's choice: {all_reduce: pipelined_ring}
segment_bytes: 524288                  # largest slice, in bytes: NCCL_BUFFSIZE 4 MiB over NCCL_STEPS 8
segments: 1                            # minimum number of segments in a rank's chunk
in_flight: 8                           # slices in flight at once: NCCL_STEPS
tree_below_bytes: 1.0e6                # smaller all-reduces use the double tree; assumed: NCCL's tuner decides
rings_above_bytes: 1.5e6               # bytes per rank above which an all-reduce across hosts uses rings, not two levels; the break-even point on sim_dgx
ll_below_bytes: 1.6e4                  # smaller payloads use the protocol LL; assumed, likewise
ll128_below_bytes: 1.0e6               # smaller payloads use the protocol LL128, if its latencies (below) are lower than Simple's; assumed, likewise
setup_s: {LL: 6.6e-6, LL128: 1.4e-5, Simple: 8.4e-6}            # s before the first step: NCCL's tuner, ring (torch _inductor/comm_analysis.py)
inside_overhead_s: {LL: 6.0e-7, LL128: 1.9e-6, Simple: 3.4e-6}  # s of a transfer on NVLink; from the same tuner
overhead_s: {LL: 2.7e-6, LL128: 4.0e-6, Simple: 1.4e-5}         # s of a transfer over the network; from the same tuner
efficiency: {LL: 0.5, LL128: 0.9375, Simple: 1.0}               # payload as a fraction of the bytes on the wire: 4 of 8, 120 of 128, all
inside_bytes_per_s: ${oc.select:hardware.network.inside_bandwidth_bytes_per_s,null}  # bytes/s inside a host, used to choose the fastest algorithm there; null: choose by the thresholds above
switch_efficiency: ${of_device:switch_efficiency,0.0}           # fraction of that bandwidth at which the host's switch reduces (NVLink SHARP): as the device file says
link_efficiency: 0.93                  # fraction of the links' rate that NCCL reaches; measured by others inside hosts of A100, H100 and B200: 0.89 to 0.95 (ai-dynamo/aiconfigurator, microsoft/vidur); assumed between hosts
pair_efficiency: 0.83                  # link_efficiency for a collective of two GPUs in one host: 0.77 to 0.87 (ai-dynamo/aiconfigurator); and for an all-to-all in one host: 0.81 (stas00/ml-engineering)
ramp_s: ${of_device:link_ramp_s,0.0}   # extra s of a large collective inside a host, until the links reach full bandwidth: as the device file says
network_ramp_s: 3.6e-5                 # ramp_s between hosts, for each doubling of the ranks, and twice in an all-reduce; measured by others on 32 B200s with EFA (stas00/ml-engineering); assumed for other numbers and networks
network_ramp_bytes: 1.6e7              # smaller payloads lose only a proportional fraction of network_ramp_s; assumed: the smallest that was measured
switch_s: 2.5e-5                       # fixed latency in s of an all-reduce in that switch: NCCL's tuner (src/graph/tuning.cc, NVLS)
device_share: 0.18                     # fraction of an accelerator that a collective takes from overlapping computation: 24 of an H100's 132 multiprocessors in a published trace (forums.developer.nvidia.com/t/337991); assumed for others
buffer_bytes: 524288                   # bytes of the largest send that later messages do not queue behind; assumed: one slice. 0 finds deadlocks that small tensors hide
host_latency_s: 1.0e-5                 # s of a message that NCCL cannot carry, which goes through the host over gloo; assumed: as sim_cpu.yaml
host_bytes_per_s: 2.5e9                # bytes/s of such messages for each rank, in each direction; assumed: as sim_cpu.yaml, TCP on one core
