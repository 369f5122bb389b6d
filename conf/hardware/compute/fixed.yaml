# Every sample costs the same, operators are free
# A batch is charged when it is sampled, before later messages start, so they cannot overlap it; choose a device to model overlap.
_target_: hardware.simulated.costs.compute.Fixed
jitter: none                           # random factor of every compute time, with mean 1: none, exponential or lognormal(<sigma>)
streams: false                         # true for an accelerator: the host queues operators on streams, which run asynchronously
seconds_per_sample: 1.0e-4             # s; assumed
seconds_per_batch: 0.0                 # extra s of every batch, except in a native kernel; assumed: none
