"""Counts a worker's samples, bytes and measures, and takes the snapshots of its model.

observer.py             `worker.observe`: counts, and takes a snapshot at each evaluation point
chunk_observer.py       the observer for native kernels
waiting_observer.py     the observer for simulated workers that wait for an evaluation
evaluating_observer.py  the observer for workers that evaluate their model together
points.py               the evaluation points that a worker has passed
finite_check.py         notices between those points that a model has diverged
shards.py               finds the values of an observed model or shard
curves.py               adds up the values of `worker.measure` for each row of the history
sent_bytes.py           finds the bytes that have been sent until an evaluation point
model_watch.py          checks that a user's model behaves as it did in its dry runs
"""
