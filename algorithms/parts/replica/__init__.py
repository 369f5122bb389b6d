"""The step of one replica, separate from how replicas communicate with each other.

replica     the interface between an algorithm and its replica
flat        the replica of a single worker
data_parallel  the base classes of algorithms that average gradients at every step; `optimizer_shard` is for ZeRO-1
outer       the base class of algorithms over replicas of any size, such as local SGD, gossip and parameter servers
inner       the base class of `algorithm/inner`, which says how a replica trains; `algorithms/inner.py` has the rest
split       a replica of several workers
weights     a worker's shard of its replica's weights, as a vector
buffers     sends a model's buffers with its weights
"""
