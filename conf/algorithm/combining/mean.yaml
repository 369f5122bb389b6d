# The mean of the updates, summed by all-reduce or at the server; federated weights it by the clients' samples
_target_: algorithms.parts.combining.rules.Mean
