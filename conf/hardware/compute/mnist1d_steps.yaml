# Fixed step times that match cascade_lake_core on problem=mnist1d, and halve your wait for a simulation
defaults:
  - fixed
  - _self_

seconds_per_sample: 2.57e-5            # s; from that core's steps with 32 and 512 samples, of 1.74 and 14.1 virtual ms
seconds_per_batch: 9.2e-4              # s; from the same two steps
