# Each worker is present for a fraction of every period of run time, from a random offset on
_target_: algorithms.parts.federation.availability.Periodic
period_s: 0.1  # length of the period in s; 86400 for a day
share: 0.9  # fraction of the period in which a worker is present
