"""The full gradient that the workers of `svrg` compute together, and SVRG's updates by native kernels."""

from abc import ABC, abstractmethod

import torch
from typing_extensions import override

from algorithms.parts.shared_memory.replicas import SharedModelCopy
from algorithms.parts.shared_memory.vector import SharedVector
from algorithms.parts.sums import upcast_for_sum
from harness.core.worker import Worker
from harness.kernels.access import Access
from harness.kernels.sparse_linear import SparseLinearKernel
from harness.kernels.variance_reduced import FullGradientKernel, VarianceReducedKernel
from harness.problems.base import Problem
from harness.state.stateful import Stateful


class Gradients(Stateful, ABC):
    """The gradients of one worker, and the snapshot that all workers share.

    Attributes:
        common: the full gradient mu, shape (parameters,), in shared memory.
        mean: the full gradient, as the worker's device sees it.
    """

    def __init__(self, worker: Worker, problem: Problem, replica: SharedModelCopy, start: torch.Tensor) -> None:
        self.worker = worker
        self.problem = problem
        self.replica = replica
        self.common = worker.memory.shared("full gradient", upcast_for_sum(torch.zeros_like(start)))
        self.own = upcast_for_sum(torch.zeros_like(start))
        self.mean = SharedVector(self.common, worker.device, worker.memory.host)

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
        self.slopes = worker.memory.shared("slopes at the snapshot", torch.zeros_like(self.linear.labels))
        self.steps = VarianceReducedKernel(self.linear, self.common, self.slopes)
        self.stateful = ("common", "slopes") if worker.rank == 0 else ()

    @override
    def take_snapshot(self) -> None:
        super().take_snapshot()
        self.full = FullGradientKernel(self.linear, self.replica.whole().to(self.common.dtype), self.slopes)

    @override
    def gather(self, samples: torch.Tensor) -> None:
        delayed = Access(delay_s=self.replica.access.delay_s)
        self.worker.kernels.run(self.full, self.own, samples, 1 / self.problem.num_samples, delayed)

    @override
    def descend(self, samples: torch.Tensor, step: float) -> int:
        self.worker.kernels.run(self.steps, self.replica.model, samples, step, self.replica.access)
        return len(samples)


def linear_kernel(problem: Problem) -> SparseLinearKernel:
    """Return the kernel of a problem that is known to be sparse and linear."""
    assert isinstance(problem.kernel, SparseLinearKernel)
    return problem.kernel
