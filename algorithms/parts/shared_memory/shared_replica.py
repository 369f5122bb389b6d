"""The replica of a worker that computes gradients with autograd, and updates weights in shared memory."""

from collections.abc import Iterator
from contextlib import AbstractContextManager
from typing import override

import torch

from algorithms.flat import flat_parameters
from algorithms.parts.replica.flat import FlatReplica
from algorithms.parts.replica.replica import Vector
from algorithms.parts.shared_memory.shared_model import SharedModelAlgorithm
from algorithms.parts.shared_memory.shared_optimizer import NOT_ON_GPUS, share_state_
from algorithms.parts.shared_memory.statistics import SharedStatistics
from algorithms.parts.step.gradient import GradientAlgorithm
from harness.core.worker import Worker
from harness.errors import UserError
from harness.problems.base import Problem
from harness.problems.batch import Samples


class SharedReplica(FlatReplica):
    """A replica whose weights other workers update at the same time. It tracks them for checkpoints.

    On a CPU its parameters are the shared memory. On a GPU they are a copy, so change them only by `add_` or `step`.
    The algorithm must also derive from `GradientAlgorithm`.
    """

    def __init__(self, algorithm: SharedModelAlgorithm, worker: Worker, problem: Problem) -> None:
        name = type(algorithm).__name__
        if not isinstance(algorithm, GradientAlgorithm):
            raise UserError(f"a SharedReplica computes gradients: derive {name} from GradientAlgorithm too")
        if algorithm.releases_gil(problem):
            raise UserError(f"a SharedReplica runs no native kernel: let {name}.releases_gil return False")
        module = problem.build_model(worker.device, worker.seed)
        self._shared = algorithm.replica(worker, problem, flat_parameters(module))
        worker.state.track(replica=self._shared)
        self._vector = self._shared.vector(worker)
        self._statistics = SharedStatistics(worker, module)
        self._is_one_model = algorithm.sharing == "shared"
        self._writes_seen: int | None = None  # the count of shared updates when this step first read the weights
        super().__init__(algorithm, worker, problem, module=module, weights=self._vector.local)

    def locked(self) -> AbstractContextManager[object]:
        """Return a context that holds the lock which `algorithm.locking` asks for, if any."""
        return self._shared.locked(self._worker)

    def pull(self) -> None:
        """Copy the shared weights to this worker's GPU. On a CPU there is nothing to do."""
        self._note_read()
        self._vector.pull()

    @override
    def backward(self, batch: Samples) -> None:
        self._note_read()
        with self._statistics.tracking():
            super().backward(batch)

    def share_optimizer(self) -> None:
        """Prepare `update_`. Workers that share weights then share the state of the algorithm's optimizer too."""
        settings = self._algorithm.step_settings.optimizer
        if settings is None or settings.is_plain:
            return
        if self._worker.memory.on_gpu:
            raise UserError(NOT_ON_GPUS)
        if self._shared.is_private:
            self._worker.state.track(optimizer=self.optimizer)
        else:
            share_state_(self._worker, settings, self.optimizer, self._learning_rate())

    def update_(self, learning_rate: float) -> None:
        """Take a step of the optimizer on the shared weights. The gradient is neither clipped nor zeroed."""
        self._model.update(self.optimizer, learning_rate)
        self._measure_staleness()

    def add_(self, update: torch.Tensor, alpha: float = 1.0) -> None:
        """Add `alpha` times a vector like the gradient to the shared weights."""
        self._vector.add_(update, alpha)
        self._measure_staleness()

    @override
    def batches(self) -> Iterator[Samples]:
        """Yield this worker's batches. After the last one, merge the updates that only this replica has."""
        yield from super().batches()
        self._shared.finish()

    @override
    def step(self) -> None:
        """Clip the gradient, take a step of plain SGD on the shared weights, and zero the gradient."""
        self._model.clip()
        self.add_(self._model.gradient, alpha=-self._learning_rate())
        self.zero_grad()

    @override
    def observe(self, batch: Samples, weights: Vector | None = None) -> None:
        """Report a step, and merge this replica into the common model if that is due."""
        if weights is not None:
            raise UserError("the shared weights are evaluated: call replica.observe(batch) without weights")
        self._shared.processed(len(batch))

    def _note_read(self) -> None:
        if self._is_one_model and self._writes_seen is None:
            self._writes_seen = self._worker.memory.count_writes(0)  # adding 0 only reads the count

    def _measure_staleness(self) -> None:
        """Record how many updates of other workers this one's gradient has missed."""
        if self._writes_seen is not None:
            self._worker.measure("async/staleness", self._worker.memory.count_writes(1) - self._writes_seen)
            self._writes_seen = None
