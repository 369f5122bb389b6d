# Clients' devices fall into a few classes of speed
_target_: algorithms.parts.federation.devices.Classes
slowdowns: [1.0, 3.0, 10.0]  # compute time of each class, relative to a worker's
shares: [0.5, 0.3, 0.2]  # expected fraction of the clients in each class
