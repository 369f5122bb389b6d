"""Decides which samples a worker trains on, and when.

sampler.py        `worker.sampler`: yields batches, and reports the progress through the budget
index_sampler.py  chooses the indices of the samples
chunks.py         sizes the chunks of a native kernel
lockstep.py       lets the workers of a replica claim their batches together
presence.py       `worker.presence`: workers that leave and return
reader.py         reads the rows of a batch
stream_share.py   opens a worker's share of a stream
size_weights.py   weights gradients by the size of a shard
"""
