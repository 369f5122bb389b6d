"""A replica: one copy of the model, which one worker or a group of workers trains."""

from abc import ABC, abstractmethod
from collections.abc import Callable, Collection, Iterator
from functools import cached_property

import torch
import torch.distributed as dist
from torch import nn
from typing_extensions import override

from algorithms.parts.compression.averaging import Averaging
from algorithms.parts.compression.compressor import Compression
from algorithms.parts.optimizers.built_in import FlatOptimizer, PlainSGD
from algorithms.parts.replica.weights import Piece, Weights
from algorithms.parts.split_models.local_parameters import local_parameters
from algorithms.parts.step.flat_model import FlatModel
from algorithms.parts.step.gradient import GradientAlgorithm
from algorithms.parts.worker_mesh import WorkerMesh
from harness.core.contract.inner_work import inner_work
from harness.core.contract.repeats import equal_step
from harness.core.worker import Worker
from harness.problems.base import Problem
from harness.problems.batch import Samples
from harness.state.parameters import Slot

Vector = torch.Tensor | Callable[[], torch.Tensor]  # a vector, or a function that returns it when it is needed


class Replica(ABC):
    """One worker's view of its replica. All workers of a replica call its methods together.

    Attributes:
        index: the number of this replica, from 0.
        count: the number of replicas.
        size: the number of workers of a replica.
        is_leader: whether this is the replica's first worker, which exchanges messages with servers.
        group: the process group of the workers that hold this worker's shard, one per replica; None if that is all
            workers.
        weights: this worker's shard of the weights. A replica of one worker has all weights here.
        module: the model, which gives access to its buffers.
        whole_layout: where each parameter lies in the vector of the unsplit model.
    """

    weights: Weights
    module: nn.Module
    whole_layout: list[Slot]
    group: dist.ProcessGroup | None = None

    def __init__(self, algorithm: GradientAlgorithm, mesh: WorkerMesh, worker: Worker, problem: Problem) -> None:
        self._algorithm = algorithm
        self._worker = worker
        self._problem = problem
        self._schedule = algorithm.known_settings.schedule
        self.mesh = mesh
        self.index = mesh.index("replica")
        self.count = mesh.size("replica")
        self.size = worker.num_workers // self.count
        self.is_leader = worker.rank % self.size == 0

    def batches(self) -> Iterator[Samples]:
        """Yield this worker's batches until the budget is spent. All workers of a replica get equally many."""
        return self._worker.batches(self._problem, self._algorithm.batch_size)

    @inner_work
    def train(self, batch: Samples) -> None:
        """Take a step of the inner optimizer along the replica's gradient: `backward`, then `step`."""
        equal_step((self, len(batch)), lambda: (self.backward(batch), self.step()))

    @abstractmethod
    def backward(self, batch: Samples) -> None:
        """Run the forward and backward passes of a batch, with gradient accumulation and autocast."""

    @abstractmethod
    def step(self) -> None:
        """Clip the replica's mean gradient, take an optimizer step at the scheduled rate, and zero the gradient."""

    @abstractmethod
    def gradient(self) -> tuple[torch.Tensor, Collection[str]]:
        """Return the mean gradient of the whole model to the leader, in place of `step`. Call `zero_grad` afterwards.

        Returns:
            the gradient, in `whole_layout`; and the names of the parameters that no sample has used.
        """

    @abstractmethod
    def zero_grad(self) -> None:
        """Clear the gradient."""

    @abstractmethod
    def observe(self, batch: Samples, weights: Vector | None = None) -> None:
        """Report a step, as `worker.observe` does. The mean of all replicas is evaluated.

        Args:
            weights: a vector shaped like `weights.read()` to evaluate instead of the replica's weights, such as the
                outer weights.
        """

    def averaging(self, compression: Compression) -> Averaging:
        """Return an object that averages vectors like `weights.read()` over the replicas, in compressed messages."""
        if self.size == 1:  # a user's compression may look at the model's names and dtypes
            return compression.averaging(self.module, self._worker)
        return compression.averaging_of(self.weights.shapes, self._worker, self.group)

    def gather(self, vector: torch.Tensor) -> torch.Tensor:
        """Gather the workers' shard vectors into one vector of the whole model. Only the leader gets the result."""
        return vector

    def scatter(self, whole: torch.Tensor) -> torch.Tensor:
        """Return this worker's shard of the leader's vector of the whole model. Other workers' vectors are not read."""
        return whole

    def peer(self, index: int) -> int:
        """Return the rank of the worker that holds this worker's shard in another replica."""
        return index * self.size + self._worker.rank % self.size

    def samples(self, batch: Samples) -> int:
        """Return the number of samples in a step, summed over all workers of the replica."""
        return len(batch)

    def _learning_rate(self) -> float:
        factor = 1.0 if self._schedule is None else self._schedule.at(self._worker)
        return self._algorithm.learning_rate * factor


class SingleReplica(Replica):
    """A replica that one worker holds, with its parameters in one flat vector."""

    def __init__(
        self, algorithm: GradientAlgorithm, mesh: WorkerMesh, worker: Worker, problem: Problem, steps: bool
    ) -> None:
        super().__init__(algorithm, mesh, worker, problem)
        model = self._model = FlatModel(algorithm, problem, problem.build_model(worker.device, worker.seed), mesh=mesh)
        self.module = model.module
        self.whole_layout = [*model.layout]
        with worker.clock.paused():
            pieces = [Piece(each, each.tensor.detach()) for each in local_parameters(model.module)]
            self.weights = Weights(pieces, model.weights.new_empty(0), flat=model.weights)
        worker.state.track(weights=model.weights)
        if steps:
            worker.state.track(optimizer=self._optimizer)

    @cached_property
    def _optimizer(self) -> FlatOptimizer:
        optimizer = self._algorithm.known_settings.optimizer or PlainSGD(0.0)
        return FlatOptimizer(optimizer, self._model.weights, self._model.gradient, self._algorithm.learning_rate)

    @override
    def backward(self, batch: Samples) -> None:
        self._model.backward(batch)

    @override
    def step(self) -> None:
        self._model.step(self._optimizer, self._learning_rate())

    @override
    def gradient(self) -> tuple[torch.Tensor, Collection[str]]:
        return self._model.gradient, self._model.unused.names()

    @override
    def zero_grad(self) -> None:
        self._model.zero_grad()

    @override
    def observe(self, batch: Samples, weights: Vector | None = None) -> None:
        self._worker.observe(self._model.weights if weights is None else weights, len(batch))
