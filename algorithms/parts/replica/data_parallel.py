"""The base classes of synchronous data parallel algorithms, in which every worker is a replica of one model."""

from abc import ABC
from dataclasses import dataclass
from typing import ClassVar, override

from algorithms.base import Algorithm, Axis, Preflight
from algorithms.parts.combining.gathering import check_gathering
from algorithms.parts.combining.rules import find_combining
from algorithms.parts.compression.averaging import Averaging, WholeMean
from algorithms.parts.compression.compressor import Compression
from algorithms.parts.optimizers.built_in import Optimizer
from algorithms.parts.optimizers.coupling import notes_of_coupling
from algorithms.parts.optimizers.schedules import Schedule
from algorithms.parts.replica.flat import FlatReplica
from algorithms.parts.replica.replica import Replica
from algorithms.parts.step.gradient import GradientAlgorithm
from harness.core.worker import Worker
from harness.problems.base import Problem
from harness.rules import Count


@dataclass(frozen=True)
class ReplicatedAlgorithm(Algorithm, ABC):
    """An algorithm whose workers all have the same model after every step.

    Args:
        linear_scaling: whether to multiply the learning rate by the number of workers.
    """

    synchronous: ClassVar[bool] = True
    supports_fake_tensors: ClassVar[bool] = True
    observes_optimizer: ClassVar[bool] = True

    linear_scaling: bool

    def scaled_learning_rate(self, worker: Worker) -> float:
        """Return the base learning rate, multiplied by the number of workers if `linear_scaling` is set."""
        return self.learning_rate * (worker.num_workers if self.linear_scaling else 1)


@dataclass(frozen=True)
class ShardedOptimizerState(GradientAlgorithm, ReplicatedAlgorithm):
    """ZeRO-1: gradients are averaged at every step, and each worker updates one shard of the parameters.

    Args:
        optimizer: updates the worker's shard with the average gradient, and keeps state only for that shard.
        schedule: the learning rate schedule.
    """

    optimizer: Optimizer
    schedule: Schedule

    @property
    @override
    def observes_optimizer(self) -> bool:  # type: ignore[override]
        # With a per-tensor optimizer, each rank's optimizer holds only that rank's shard of the evaluated model.
        return not self.optimizer.is_per_tensor

    def notes_of_optimizer(self, num_workers: int) -> list[str]:
        """Return a warning if the optimizer's state cannot be sharded."""
        return notes_of_coupling(self.optimizer, num_workers, "every worker keeps all its state, as with all_reduce")

    def train_unsharded(self, worker: Worker, problem: Problem) -> None:
        """Train with an optimizer that needs all parameters: every worker takes the whole step."""
        replica = DataParallelReplica(self, worker, problem)
        replica.track_model()
        _train_on_mean(replica, WholeMean())


@dataclass(frozen=True)
class DataParallel(GradientAlgorithm, ReplicatedAlgorithm, ABC):
    """Average the gradients of all workers at every step.

    Args:
        compression: how gradients are compressed.
        optimizer: updates the model with the average gradient, equally on every worker.
        schedule: the learning rate schedule.
    """

    uses_standard_step: ClassVar[bool] = True

    accumulate: Count
    compression: Compression
    optimizer: Optimizer
    schedule: Schedule

    @property
    @override
    def is_sgd(self) -> bool:  # type: ignore[override]
        return self.compression.is_exact and find_combining(self).is_mean

    @override
    def preflight(self, problem: Problem, num_workers: int, epochs: float) -> Preflight:
        return Preflight([Axis(num_workers, alike=True)], notes=check_gathering(self, num_workers))

    @override
    def train(self, worker: Worker, problem: Problem) -> None:
        replica = self.replica(worker, problem)
        averaging = replica.averaging(self.compression, find_combining(self))
        worker.state.track(averaging=averaging)
        _train_on_mean(replica, averaging)

    def replica(self, worker: Worker, problem: Problem) -> Replica:
        """Build this worker's copy of the model, and track it with its optimizer for checkpoints.

        Average `replica.gradient()` in place between `backward` and `step`, so that all copies stay equal.
        """
        replica = DataParallelReplica(self, worker, problem, is_compressed=not self.compression.is_exact)
        replica.track_model()
        return replica


class DataParallelReplica(FlatReplica):
    """One worker's copy of a model that is equal on all workers."""

    def __init__(
        self,
        algorithm: DataParallel | ShardedOptimizerState,
        worker: Worker,
        problem: Problem,
        is_compressed: bool = False,
    ) -> None:
        super().__init__(algorithm, worker, problem, reports_memory=True, is_compressed=is_compressed)
        self.base_learning_rate = algorithm.scaled_learning_rate(worker)
        worker.watch.expect_equal_replicas(self._model.module)


def _train_on_mean(replica: Replica, averaging: Averaging) -> None:
    for batch in replica.batches():
        replica.backward(batch)
        gradient, _ = replica.gradient()
        averaging.average_(gradient)
        replica.step()
        replica.observe(batch)
