"""The full gradient that the workers of `svrg` compute together, and SVRG's updates by native kernels."""

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, nullcontext
from typing import override

import torch

from algorithms.parts.shared_memory.kernel_loop import make_chunks, merge_compiled, run_compiled
from algorithms.parts.shared_memory.replicas import SharedModelCopy
from algorithms.parts.shared_memory.vector import SharedVector
from algorithms.parts.sums import upcast_for_sum
from harness.core.contract.kernel_job import Chunk, Merge
from harness.core.worker import Worker
from harness.kernels.access import Access
from harness.kernels.sparse_linear import SparseLinearKernel
from harness.kernels.variance_reduced import FullGradientKernel, VarianceReducedKernel
from harness.problems.base import Problem
from harness.state.stateful import Stateful


class Gradients(Stateful, ABC):
    """The gradients of one worker, and the snapshot that all workers share.

    `svrg` calls `take_snapshot`, `gather_epoch` and `share` to compute the full gradient, and then `descend_epoch`.

    Attributes:
        common: the full gradient mu, shape (parameters,), in shared memory.
        own: this worker's partial sum of the full gradient.
        mean: the full gradient, as the worker's device sees it.
    """

    def __init__(self, worker: Worker, problem: Problem, replica: SharedModelCopy, start: torch.Tensor) -> None:
        self.worker = worker
        self.problem = problem
        self.replica = replica
        self.common = worker.memory.shared("full gradient", upcast_for_sum(torch.zeros_like(start)))
        self.own = upcast_for_sum(torch.zeros_like(start))
        self.mean = SharedVector(self.common, worker.device, worker.memory.host)

    def timing(self) -> AbstractContextManager[None]:
        """Return the context in which all epochs run."""
        return nullcontext()

    def merge_replica(self, is_last: bool = False) -> None:
        """Merge this worker's replica, if it has one. All workers call this."""
        if is_last:
            self.replica.finish()
        else:
            self.replica.merge()

    def take_snapshot(self) -> None:
        """Take the present model as the snapshot, and begin a new full gradient."""
        self.own.zero_()
        if self.worker.rank == 0:
            self.common.zero_()
        self.worker.barrier()

    def share(self) -> None:
        """Add this worker's partial sum to the shared full gradient."""
        with self.worker.lock("full gradient"):
            self.mean.add_(self.own)
        self.worker.barrier()
        self.mean.pull()

    def gather_epoch(self, batches: Iterator[torch.Tensor]) -> None:
        """Compute this worker's terms of the full gradient."""
        for samples in self._take_in_storage_order(batches):
            self.gather(samples)
            self.replica.processed(len(samples), updates=0)

    def descend_epoch(self, batches: Iterator[torch.Tensor], step: Callable[[], float]) -> None:
        """Make this worker's updates of an epoch, with the learning rates that `step` returns."""
        for samples in batches:
            self.replica.processed(len(samples), self.descend(samples, step()))

    def _take_in_storage_order(self, batches: Iterator[torch.Tensor]) -> Iterator[torch.Tensor]:
        """Replace the samples of each batch by its positions in the epoch, since a sum needs no random order."""
        for samples in batches:
            first = self.worker.sampler.position
            yield torch.arange(first, first + len(samples), dtype=torch.int32)

    @abstractmethod
    def gather(self, samples: torch.Tensor) -> None:
        """Add the gradients of these samples at the snapshot to this worker's partial sum."""

    @abstractmethod
    def descend(self, samples: torch.Tensor, step: float) -> int:
        """Update the model, and return the number of updates."""


class ByKernel(Gradients):
    """Computes SVRG's gradients with native kernels, which touch only the nonzeros of a sample."""

    def __init__(self, worker: Worker, problem: Problem, replica: SharedModelCopy, start: torch.Tensor) -> None:
        super().__init__(worker, problem, replica, start)
        self.linear = linear_kernel(problem)
        # A linear model's gradient at a sample is its features times one number, the slope of its loss.
        self.slopes = worker.memory.shared("slopes at the snapshot", torch.zeros_like(self.linear.labels))
        self.steps = VarianceReducedKernel(self.linear, self.common, self.slopes)
        self.stateful = ("common", "slopes") if worker.rank == 0 else ()

    @override
    def take_snapshot(self) -> None:
        super().take_snapshot()
        self.full = FullGradientKernel(self.linear, self.replica.whole().to(self.common.dtype), self.slopes)

    @override
    def gather(self, samples: torch.Tensor) -> None:
        delayed = Access(delay_s=self.replica.access.delay_s)  # no locking, as the sum is private
        self.worker.kernels.run(self.full, self.own, samples, 1 / self.problem.num_samples, delayed)

    @override
    def descend(self, samples: torch.Tensor, step: float) -> int:
        self.worker.kernels.run(self.steps, self.replica.model, samples, step, self.replica.access)
        return len(samples)


class ByCompiledLoop(ByKernel):
    """Runs those kernels on real threads, with no Python on the clock (`kernel_loop.py`)."""

    @override
    def timing(self) -> AbstractContextManager[None]:
        return self.worker.kernels.timing_only_kernels()

    @override
    def merge_replica(self, is_last: bool = False) -> None:
        merge_compiled(self.steps, self.worker, self.replica)

    @override
    def gather_epoch(self, batches: Iterator[torch.Tensor]) -> None:
        weight = 1 / self.problem.num_samples
        chunks = (Chunk(samples, weight, len(samples), updates=0) for samples in self._take_in_storage_order(batches))
        delayed = Access(delay_s=self.replica.access.delay_s)
        with self.replica.delegating_merges() as merge:
            self.worker.kernels.run_all(self.full, self.own, chunks, delayed, self.replica.whole, merge)

    @override
    def share(self) -> None:
        # A merge adds `own - known` to `common`, so with zeros as `known` it adds the partial sum. It also rewrites
        # `own`, which stands in for the cost of clearing it in `take_snapshot`, since only kernels are timed.
        merge = Merge(self.own, torch.zeros_like(self.own), self.common, share=1.0, every=1, is_forced=True)
        self.worker.kernels.run_all(self.full, self.own, iter(()), Access(), self.replica.whole, merge)  # no chunks

    @override
    def descend_epoch(self, batches: Iterator[torch.Tensor], step: Callable[[], float]) -> None:
        run_compiled(self.steps, self.worker, self.replica, make_chunks(batches, step))


def linear_kernel(problem: Problem) -> SparseLinearKernel:
    """Return the kernel of a problem that is known to be sparse and linear."""
    assert isinstance(problem.kernel, SparseLinearKernel)
    return problem.kernel
