"""The training loop of algorithms whose steps a native kernel takes, one for each sample (`harness/kernels/`).

`run_kernel` has the plain loop in Python, which the simulator runs. Real threads do the same in compiled code
(`worker.kernels.run_all`), unless a user's code has to run between two chunks. A chunk is the samples of a kernel call.
"""

from collections.abc import Callable, Iterable, Iterator

import torch

from algorithms.parts.shared_memory.replicas import SharedModelCopy
from harness.core.contract.kernel_job import Chunk
from harness.core.worker import Worker
from harness.kernels.base import Kernel
from twinclock_imports.users_modules import is_ours


def chunk_of(worker: Worker, replica: SharedModelCopy) -> int:
    """Return the samples per kernel call: at most `replica.max_chunk`, and at most 1 s of artificial delays."""
    chunk = worker.kernels.chunk_size
    if delay_s := replica.access.delay_s:
        chunk = chunk.limit_to(max(1, int(1 / delay_s)))
    return chunk.divide_period(replica.max_chunk) if replica.max_chunk else chunk


def run_kernel(kernel: Kernel, worker: Worker, replica: SharedModelCopy, step: Callable[[], float]) -> None:
    """Take a native step per sample until the budget is spent. `step` is called for each chunk's learning rate."""
    chunk = chunk_of(worker, replica)
    if can_compile_loop(kernel, worker, replica, step):
        current_kernel = kernel  # each group of batches brings its kernel, but the last merge needs one in any case
        with worker.kernels.timing_only_kernels():
            for current_kernel, batches in worker.kernels.group_batches(kernel, chunk):
                run_compiled(current_kernel, worker, replica, make_chunks(batches, step))
            merge_compiled(current_kernel, worker, replica)
        return
    for current_kernel, samples in worker.kernels.batches(kernel, chunk):
        worker.kernels.run(current_kernel, replica.model, samples, step(), replica.access)
        replica.processed(len(samples), updates=len(samples))
    replica.finish()


def make_chunks(batches: Iterable[torch.Tensor], step: Callable[[], float]) -> Iterator[Chunk]:
    """Yield a chunk for each batch, with one update for each sample."""
    for samples in batches:
        yield Chunk(samples, learning_rate=step(), samples=len(samples), updates=len(samples))


def run_compiled(kernel: Kernel, worker: Worker, replica: SharedModelCopy, chunks: Iterator[Chunk]) -> None:
    """Train a replica on chunks in the compiled loop. All workers call this."""
    with replica.delegating_merges() as merge:
        worker.kernels.run_all(kernel, replica.model, chunks, replica.access, replica.whole, merge)


def merge_compiled(kernel: Kernel, worker: Worker, replica: SharedModelCopy) -> None:
    """Do what `replica.merge` does, in the compiled loop. All workers call this."""
    with replica.delegating_merges() as merge:
        if merge is not None:
            merge.is_forced = True
            worker.kernels.run_all(kernel, replica.model, iter(()), replica.access, replica.whole, merge)  # no chunks


def can_compile_loop(kernel: Kernel, worker: Worker, replica: SharedModelCopy, step: Callable[..., float]) -> bool:
    """Return whether the compiled loop can run, in which one worker prepares the chunks of all workers in advance.

    A user's own `step` or `Schedule.at` may depend on the worker or on the time. A user's `Schedule.shape` cannot.
    """
    algorithm = worker.program.algorithm
    schedule = algorithm.known_settings.schedule
    step = getattr(step, "func", step)  # the function of a `partial`
    step_owner = getattr(step, "__self__", algorithm)  # only a method has a `__self__`
    if step_owner is not algorithm:  # such as a copy of the algorithm, with settings that only this worker has
        return False
    for code in (step, getattr(schedule, "at", None), type(replica), type(kernel).__call__):
        if not is_ours(getattr(code, "__module__", None) or ""):  # a user has written this code
            return False
    with replica.delegating_merges() as merge:
        return worker.kernels.can_run_all(merge)
