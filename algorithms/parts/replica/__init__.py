"""The step of one replica, separate from how replicas communicate with each other.

outer       the base class of algorithms over replicas, such as local SGD, gossip and parameter servers
replica     the interface between such an algorithm and its replica, and the replica of a single worker
inner       the base class of `algorithm/inner`, which says how a replica trains; `algorithms/inner.py` has the rest
split       a replica of several workers
weights     a worker's shard of its replica's weights, as a vector
fragments   cuts a model into fragments that are synchronized at different steps
"""
