"""Counts a worker's samples, bytes and measures, and takes the snapshots of its model.

An evaluation point is a number of samples. A *milestone* is one that gives a row of the history, and a *probe* is one
that only locates the target. A *snapshot* is the copy of the model that a worker reports there.

Each worker has one `Observer`, which has the run's counts as of this worker's last step. Its two `Points` know which
milestones and probes the worker has passed, and its `MeasuredCurves` have the sums that are not sent yet.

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
