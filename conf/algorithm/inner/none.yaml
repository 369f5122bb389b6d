# Every worker is a replica of its own
_target_: algorithms.parts.replica.inner.SingleWorker
