# NCCL over TCP sockets, without RDMA
defaults:
  - nccl
  - _self_

_target_: hardware.simulated.network.ethernet.NcclOverTcp
rings_above_bytes: 0.0                 # above tree_below_bytes, all-reduces over three hosts or more use rings, which send as much as NCCL's trees
network_ramp_s: 2.7e-4                 # ramp_s between hosts, for each doubling of the ranks; 32 V100s reach 4 to 6 GB/s with 8 to 128 MB (NVIDIA/nccl, issue 450)
device_share: 0.025                    # fraction of an accelerator that a collective takes from overlapping computation; assumed: two channels for one NIC, on 2 of a V100's 80 multiprocessors
