"""Decides which samples a worker trains on, and when.

A worker's `Share` is the rows that it may visit. Its *order* is the sequence in which it visits them, epoch after
epoch, and a *position* is an index into that order. To *deal* is to divide the positions into batches, each a `Span`.
A `Dealing` is one way to do that. In `RoundDealing`, every worker computes its batch by itself. In `Claims`, it takes
its next batch, a `Claim`, from its `WorkerPool`: the workers that count their samples with the same counter.

Each worker has one `IndexSampler`, which owns its `Dealing`, its `DealingCursor` and its view of the `WorkerPool`. The
cursor says how far this worker has come. The counter, which says how far the pool has come, lies behind the `Place`.
`ClaimsByEpoch` keeps the current epoch and the rest of a claim beyond its end. A checkpoint saves all of these numbers.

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
