# Clients can be sampled at all times
_target_: algorithms.parts.federation.availability.Always
