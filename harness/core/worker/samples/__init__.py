"""Decides which samples a worker trains on, and when.

sampler.py        `worker.sampler`: yields batches, and reports the progress through the budget
index_sampler.py  chooses the indices of the samples, with the classes of the next files
shares.py         the rows that each worker visits
orders.py         the order in which a worker visits its rows
dealing.py        what the ways to deal the positions of that order have in common
rounds.py         deals equal batches to synchronous workers
claims.py         deals to the asynchronous worker, or replica, that asks first
by_epoch.py       deals by claims that end with each epoch
pool.py           the counter from which workers claim
chunks.py         sizes the chunks of a native kernel
lockstep.py       the messages by which the workers of a replica claim together
presence.py       `worker.presence`: workers that leave and return
reader.py         reads the rows of a batch
stream_share.py   opens a worker's share of a stream
size_weights.py   weights gradients by the size of a shard
"""
