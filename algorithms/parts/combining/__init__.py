"""Rules that combine the updates of several workers or clients into one, in place of their mean.

`rules.py` has the options of `algorithm/combining`. An algorithm that takes them has a field `combining`.

The mean is a sum, which travels by all-reduce and which a server accumulates in one vector. Any other rule needs all P
updates side by side. Workers without a server all-gather them, so that each receives P - 1 vectors where a ring
all-reduce has fewer than 2, and each applies the rule (`gathering.py`). A server receives the same bytes as for the
mean, and keeps P vectors. The rule runs on the clock.

`comm/bytes_total` counts the payload, which stays the same. The further bytes show in a simulated run's `facts.links`,
and in the time. Small vectors may still be gathered sooner than all-reduced, since a ring has more latencies.

Buffers, such as BatchNorm's statistics, bypass the rule. With backup workers, the rule gets fewer updates while workers
are dead or absent.
"""
