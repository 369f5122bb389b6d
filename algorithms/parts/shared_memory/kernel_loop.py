"""The training loop of algorithms whose steps a native kernel takes, one for each sample (`harness/kernels/`)."""

from collections.abc import Callable

from algorithms.parts.shared_memory.replicas import SharedModelCopy
from harness.core.worker import Worker
from harness.kernels.base import Kernel


def chunk_of(worker: Worker, replica: SharedModelCopy) -> int:
    """Return the number of samples per kernel call, limited by the replica and to 1 s of artificial delays."""
    chunk = worker.kernels.chunk_size
    if delay_s := replica.access.delay_s:
        chunk = chunk.limit_to(max(1, int(1 / delay_s)))
    return chunk.divide_period(replica.max_chunk) if replica.max_chunk else chunk


def run_kernel(kernel: Kernel, worker: Worker, replica: SharedModelCopy, step: Callable[[], float]) -> None:
    """Take a step per sample by a native kernel until the budget is spent.

    Args:
        step: returns the learning rate, and is called for every chunk of samples.
    """
    chunk = chunk_of(worker, replica)
    for visited, samples in worker.kernels.batches(kernel, chunk):
        worker.kernels.run(visited, replica.model, samples, step(), replica.access)
        replica.processed(len(samples), updates=len(samples))
    replica.finish()
