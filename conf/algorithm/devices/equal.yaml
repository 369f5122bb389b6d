# Clients' devices are as fast as the workers that run them
_target_: algorithms.parts.federation.devices.Equal
