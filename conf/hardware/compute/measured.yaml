# CPU time of this host, times a ratio. It includes the simulator's own work, so short steps are too slow, and it differs from run to run; hardware=sim_here is closer
_target_: hardware.simulated.costs.compute.Measured
jitter: none                           # random factor of every compute time, with mean 1: none, exponential or lognormal(<sigma>)
streams: false                         # a CPU thread has no streams
ratio: 1.0                             # seconds of the simulated worker over seconds of this host
