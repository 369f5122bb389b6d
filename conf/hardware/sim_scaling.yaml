# The cluster of experiment=scaling: sim_ethernet with 64 hosts, a tenth of its latency and an all-reduce of few steps
defaults:
  - sim_ethernet
  - override compute: mnist1d_steps
  - _self_

num_workers: 64                        # hosts, one worker each
network:
  latency_s: 5.0e-6                    # s; assumed: RDMA between two hosts on one switch
protocol:
  algorithms: {all_reduce: halving_doubling}  # 12 steps among 64 hosts, where the ring has 126
