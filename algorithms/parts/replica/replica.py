"""A replica: one copy of the model, which one worker or a group of workers trains."""

from abc import ABC, abstractmethod
from collections.abc import Callable, Collection, Iterator
from typing import override

import torch
import torch.distributed as dist
from torch import nn

from algorithms.parts.combining.combiner import Combiner
from algorithms.parts.combining.gathering import CombinedMessages
from algorithms.parts.combining.rules import Combining
from algorithms.parts.compression.averaging import Averaging
from algorithms.parts.compression.compressor import Compression
from algorithms.parts.replica.buffers import SentBuffers
from algorithms.parts.replica.weights import ReplicaWeights
from algorithms.parts.step.gradient import GradientAlgorithm
from algorithms.parts.step.statistics import RunningStatistics
from algorithms.parts.worker_mesh import WorkerMesh
from harness.core.declarations.inner_work import inner_work
from harness.core.declarations.repeats import equal_step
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
        mesh: the axes along which the workers are arranged, with the ranks and process group of each.
        weights: this worker's shard of the weights. A replica of one worker has all weights here.
        module: the model, which gives access to its buffers.
        whole_layout: where each parameter lies in the vector of the unsplit model.
        base_learning_rate: the learning rate that the schedule scales.
    """

    mesh: WorkerMesh
    weights: ReplicaWeights
    module: nn.Module
    whole_layout: list[Slot]
    group: dist.ProcessGroup | None = None

    def __init__(self, algorithm: GradientAlgorithm, mesh: WorkerMesh, worker: Worker, problem: Problem) -> None:
        self._algorithm = algorithm
        self._worker = worker
        self._problem = problem
        self._schedule = algorithm.step_settings.schedule
        self.base_learning_rate = algorithm.learning_rate
        self.mesh = mesh
        self.index = mesh.index("replica")
        self.count = mesh.size("replica")
        self.size = worker.num_workers // self.count
        self.is_leader = worker.rank % self.size == 0
        worker.watch.switch_on()  # checks after each batch that the forward pass has not written to parameters

    def batches(self) -> Iterator[Samples]:
        """Yield this worker's batches until the budget is spent. All workers of a replica get equally many."""
        return self._worker.batches(self._problem, self._algorithm.batch_size or self._problem.num_samples)

    @inner_work
    def train(self, batch: Samples) -> None:
        """Take a step of the inner optimizer along the replica's gradient: `backward`, then `step`."""
        # With fake tensors, a step may be skipped if this replica has already taken some with the same batch size.
        equal_step(owner=(self, len(batch)), take=lambda: (self.backward(batch), self.step()))

    @abstractmethod
    def backward(self, batch: Samples) -> None:
        """Run the forward and backward passes of a batch, with gradient accumulation and autocast."""

    @abstractmethod
    def step(self) -> None:
        """Clip the replica's mean gradient, take an optimizer step at the scheduled rate, and zero the gradient."""

    @abstractmethod
    def gradient(self) -> tuple[torch.Tensor, Collection[str]]:
        """Return the mean gradient of the whole model to the leader, in place of `step`. Call `zero_grad` afterwards.

        Without `algorithm/inner` this is always the same vector, which may also be changed in place before `step`.
        With `supports_sparse_gradients`, a model with sparse tables has a `SparseGradient` in its place.

        Returns:
            the gradient, in `whole_layout`; and the names of the parameters that no sample has used.
        """

    @abstractmethod
    def zero_grad(self) -> None:
        """Clear the gradient."""

    def observe(self, batch: Samples, weights: Vector | None = None) -> None:
        """Report a step, as `worker.observe` does. The mean of all replicas is evaluated.

        Args:
            weights: a vector like `weights.read()`, such as the outer weights, to evaluate instead of the replica's.
        """
        if self.size == 1 or self._algorithm.synchronous:
            self._report(weights, samples=len(batch), updates=1)
        elif self.is_leader:  # the counts of asynchronous workers add up, so one of them counts for the replica
            self._report(weights, samples=self.samples(batch), updates=1)
        else:
            self._report(weights, samples=0, updates=0)

    def observe_weights(self) -> None:
        """Report the weights without counting a step."""
        self._report(None, samples=0, updates=0)

    def optimizer_of(self, vector: torch.Tensor, is_whole: bool = False) -> VectorOptimizer:
        """Return an optimizer that updates another vector along the replica's gradient, in place of `step`.

        Call it once, on a replica that was built with `steps=False`. Checkpoints save the optimizer, not the vector.

        Args:
            vector: a vector like `weights.read()` or, with `is_whole`, like the result of `gather`.
        """
        return _ThroughModel(self, vector, is_whole)

    def sent_buffers(self) -> SentBuffers:
        """Return an object that appends the model's buffers to messages for a server."""
        return SentBuffers(self._peek_at_module())

    def running_statistics(self) -> RunningStatistics:
        """Return an object that reads and writes the statistics of the model's BatchNorm layers."""
        return RunningStatistics(self._peek_at_module())

    def averaging(self, compression: Compression, combining: Combining | None = None) -> Averaging:
        """Return an object that averages vectors like `weights.read()` over the replicas, in compressed messages.

        Args:
            combining: the rule that takes the place of the mean. Keep it in the algorithm's field `combining`, which is
                checked before the run, and track the result for checkpoints.
        """
        if combining is not None and not combining.is_mean:
            # In exact gradients, -0.0 marks an unused parameter (`step/unused.py`). The rule must not erase that mark.
            keeps_marks = compression.is_exact and not self._algorithm.decentralised
            combiner = Combiner(combining, self._worker, keeps_marks)
            return CombinedMessages(combiner, compression, self.weights.shapes, self._worker, self.group)
        if self.size == 1:  # a user's compression may look at the model's names and dtypes
            return compression.averaging(self._peek_at_module(), self._worker)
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
        return self.base_learning_rate * factor

    def _report(self, weights: Vector | None, samples: int, updates: int) -> None:
        """Call `worker.observe` with these weights, or with the replica's own."""
        self._worker.observe(self.weights.read() if weights is None else weights, samples, updates)

    def _peek_at_module(self) -> nn.Module:
        """Return the model, for code that leaves its trainable parameters and their gradients alone."""
        return self.module


class VectorOptimizer(ABC):
    """Updates a vector along a replica's gradient. An update may overwrite the replica's weights with its result."""

    def step(self) -> None:
        """Clip the gradient, update the vector at the scheduled rate, and zero the gradient."""
        self.prepare_update()
        self.update_vector()
        self.finish_update()

    def prepare_update(self) -> None:  # noqa: B027 - there may be nothing to do
        """Do the first part of `step`, which does not touch the vector."""

    @abstractmethod
    def update_vector(self) -> None:
        """Do the part of `step` that reads and writes the vector."""

    def finish_update(self) -> None:  # noqa: B027
        """Do the last part of `step`, which does not touch the vector."""


class _ThroughModel(VectorOptimizer):
    """Loads the vector into the model for each step, since the optimizer of a split model is bound to its shards."""

    def __init__(self, replica: Replica, vector: torch.Tensor, is_whole: bool) -> None:
        self._replica = replica
        self._vector = vector
        self._is_whole = is_whole

    @override
    def update_vector(self) -> None:
        replica = self._replica
        replica.weights.write(self._scatter_vector() if self._is_whole else self._vector)
        replica.step()
        shard = replica.weights.read()
        self._vector.copy_(replica.gather(shard) if self._is_whole else shard)

    def _scatter_vector(self) -> torch.Tensor:
        shard = self._replica.scatter(self._vector)
        if shard.dtype != self._vector.dtype:  # the replica has master weights, which are more precise than the vector
            master = self._replica.weights.read()
            shard += master - master.to(self._vector.dtype)  # add back the digits that `gather` has rounded off
        return shard
