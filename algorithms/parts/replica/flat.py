"""The replica of a single worker, which has all its trainable parameters in one flat vector."""

from collections.abc import Callable, Collection
from functools import cached_property
from typing import override

import torch
from torch import nn

from algorithms.base import Axis
from algorithms.parts.optimizers.built_in import FlatOptimizer, PlainSGD
from algorithms.parts.replica.replica import Replica, VectorOptimizer
from algorithms.parts.replica.weights import ParameterPiece, ReplicaWeights
from algorithms.parts.sparse.model import choose_tables
from algorithms.parts.sparse.optimizer import SparseOptimizer
from algorithms.parts.split_models.local_parameters import local_parameters
from algorithms.parts.step.flat_model import FlatModel
from algorithms.parts.step.gradient import GradientAlgorithm
from algorithms.parts.worker_mesh import WorkerMesh
from harness.core.worker import Worker
from harness.problems.base import Problem
from harness.problems.batch import Samples


class FlatReplica(Replica):
    """A replica that one worker holds. The caller decides how checkpoints save it.

    Args:
        module: the model; None to build it from the run's seed.
        weights: the vector that the parameters become views of; None for a new one.
        mesh: the workers; None if each is a replica, and there are no servers.
        reports_memory: whether this is a data parallel worker, which reports the memory of its first step.
        is_compressed: whether data parallel workers average compressed gradients.
    """

    def __init__(
        self,
        algorithm: GradientAlgorithm,
        worker: Worker,
        problem: Problem,
        *,
        module: nn.Module | None = None,
        weights: torch.Tensor | None = None,
        mesh: WorkerMesh | None = None,
        reports_memory: bool = False,
        is_compressed: bool = False,
    ) -> None:
        all_workers = mesh or WorkerMesh([Axis(worker.num_workers, name="replica")], worker.rank)
        super().__init__(algorithm, all_workers, worker, problem)
        if module is None:
            module = problem.build_model(worker.device, worker.seed)
        self._model = FlatModel(
            algorithm,
            problem,
            module,
            weights,
            worker=worker if reports_memory else None,
            is_compressed=is_compressed,
            mesh=mesh,
            guard=False,  # `module` adds the hooks that guard the gradient, if an algorithm asks for the model
            tables=choose_tables(worker),  # the parameters whose gradients stay sparse
        )
        self.whole_layout = list(self._model.layout)
        with worker.clock.paused():
            pieces = [ParameterPiece(parameter, parameter.tensor.detach()) for parameter in local_parameters(module)]
            self.weights = ReplicaWeights(pieces, empty=self._model.weights.new_empty(0), flat=self._model.weights)

    @cached_property
    def module(self) -> nn.Module:  # type: ignore[override]
        """The model. Its `zero_grad()` would unbind the flat gradient, so the first use adds hooks that rebind it."""
        with self._worker.clock.paused():
            self._model.guard_gradients()
        if not self._algorithm.uses_standard_step:  # such an algorithm may write to the parameters itself
            self._worker.watch.switch_off()  # stops the checks that would report those writes as the model's fault
        return self._model.module

    @property
    def flat_model(self) -> FlatModel:
        """The model with its flat vectors, for callers that never replace a `grad`, and so need no such hooks."""
        return self._model

    @cached_property
    def optimizer(self) -> FlatOptimizer:
        """The optimizer of the replica's weights."""
        return self._bind_optimizer(self._model.weights)

    def track_model(self) -> None:
        """Save the weights and the optimizer by parameter names, so that a run with another layout can resume."""
        self._model.track(self._worker, self.optimizer)

    @override
    def backward(self, batch: Samples) -> None:
        self._model.backward(batch)

    @override
    def step(self) -> None:
        self._model.step(self.optimizer, self._learning_rate())

    def step_at(self, learning_rate: float) -> None:
        """Take a `step` at this learning rate, in place of the scheduled one."""
        self._model.step(self.optimizer, learning_rate)

    @override
    def gradient(self) -> tuple[torch.Tensor, Collection[str]]:
        return self._model.gradient, self._model.unused.names()

    @override
    def zero_grad(self) -> None:
        self._model.zero_grad()

    @override
    def optimizer_of(self, vector: torch.Tensor, is_whole: bool = False) -> VectorOptimizer:
        optimizer = self._bind_optimizer(vector)
        self._worker.state.track(optimizer=optimizer)
        return _InPlace(self._model, optimizer, self._learning_rate)

    def _bind_optimizer(self, vector: torch.Tensor) -> FlatOptimizer:
        settings = self._algorithm.step_settings.optimizer or PlainSGD(0.0)
        if self._model.sparse is not None:
            return SparseOptimizer(settings, vector, self._model.sparse, self.base_learning_rate)
        return FlatOptimizer(settings, vector, self._model.gradient, self.base_learning_rate)

    @override
    def _peek_at_module(self) -> nn.Module:
        return self._model.module


class SingleReplica(FlatReplica):
    """The replica of `algorithm/inner=none`, which each worker saves by itself; see `OuterAlgorithm.replica`."""

    def __init__(
        self, algorithm: GradientAlgorithm, mesh: WorkerMesh, worker: Worker, problem: Problem, steps: bool
    ) -> None:
        super().__init__(algorithm, worker, problem, mesh=mesh)
        worker.state.track(**{algorithm.saves_replica_as: self._model.weights})
        if steps:  # false if the algorithm never calls `step`, as when a server makes the updates
            worker.state.track(optimizer=self.optimizer)


class _InPlace(VectorOptimizer):
    """Updates a vector without copying it, by an optimizer that is bound to it and to the model's gradient."""

    def __init__(self, model: FlatModel, optimizer: FlatOptimizer, learning_rate: Callable[[], float]) -> None:
        self._model = model
        self._optimizer = optimizer
        self._learning_rate = learning_rate

    @override
    def step(self) -> None:
        self._model.step(self._optimizer, self._learning_rate())

    @override
    def prepare_update(self) -> None:
        self._model.clip()

    @override
    def update_vector(self) -> None:
        self._model.update(self._optimizer, self._learning_rate())

    @override
    def finish_update(self) -> None:
        self._model.zero_grad()
