# Two hosts behind a slow cable, one of them slow
defaults:
  - compute: cascade_lake_core
  - protocol: gloo
  - _self_

_target_: hardware.simulated.machine.Simulated
num_workers: 4
network:
  _target_: hardware.simulated.network.topologies.Edges
  background: {left-right: 6.0e7}
  changes: {}
  devices_per_host: 2
  inside_latency_s: 1.0e-5
  inside_bandwidth_bytes_per_s: 2.5e9
  edges:
    - [host0, left, 2.5e-5, 1.25e9]
    - [host1, right, 2.5e-5, 1.25e9]
    - [left, right, 1.0e-5, 1.25e8]
memory: null
stragglers: {3: 2}
slowdowns: {}
deaths: {}
collapse: auto
