# Clients' devices are slower than their workers by lognormal factors exp(sigma |z|)
_target_: algorithms.parts.federation.devices.LogNormal
sigma: 1.0  # scale of the factor's logarithm: at 1, half the devices are less than twice as slow, and 1 in 22 more than 7 times
