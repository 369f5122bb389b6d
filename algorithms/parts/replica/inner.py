"""The base class of the options of `algorithm/inner`, which say how the workers of one replica train it."""

from abc import ABC, abstractmethod
from dataclasses import dataclass
from typing import ClassVar, override

from algorithms.base import Axis, Preflight
from algorithms.parts.replica.flat import SingleReplica
from algorithms.parts.replica.replica import Replica
from algorithms.parts.step.gradient import GradientAlgorithm
from algorithms.parts.worker_mesh import WorkerMesh
from harness.core.worker import Worker
from harness.problems.base import Problem
from harness.rules import Component


@dataclass(frozen=True)
class Inner(Component, ABC):
    """How a replica takes a step. The optimizer, the learning rate and the batch size are the outer algorithm's."""

    has_whole_models: ClassVar[bool] = False  # whether each worker runs the plain model, on a batch of its own

    @abstractmethod
    def size(self, num_workers: int) -> int:
        """Return the number of workers per replica. A run with a single worker is always accepted.

        Raises:
            UserError: if the workers cannot be divided into replicas.
        """

    @abstractmethod
    def axes(self, algorithm: GradientAlgorithm, size: int) -> list[Axis]:
        """Return the mesh of a replica's workers."""

    @abstractmethod
    def preflight(self, algorithm: GradientAlgorithm, problem: Problem, size: int, epochs: float) -> Preflight:
        """Check that one replica can train the problem, and return its `Preflight`; see `Algorithm.preflight`."""

    @abstractmethod
    def replica(
        self, algorithm: GradientAlgorithm, mesh: WorkerMesh, worker: Worker, problem: Problem, steps: bool
    ) -> Replica:
        """Build a worker's part of its replica; see `OuterAlgorithm.replica`."""

    def has_stages(self, algorithm: GradientAlgorithm, size: int) -> bool:
        """Return whether a replica is a pipeline."""
        return any(axis.name == "pipeline" and axis.size > 1 for axis in self.axes(algorithm, size))


@dataclass(frozen=True)
class SingleWorker(Inner):
    """The inner step in which every worker is a replica of its own."""

    has_whole_models: ClassVar[bool] = True

    @override
    def size(self, num_workers: int) -> int:
        return 1

    @override
    def axes(self, algorithm: GradientAlgorithm, size: int) -> list[Axis]:
        return []

    @override
    def preflight(self, algorithm: GradientAlgorithm, problem: Problem, size: int, epochs: float) -> Preflight:
        return Preflight()

    @override
    def replica(
        self, algorithm: GradientAlgorithm, mesh: WorkerMesh, worker: Worker, problem: Problem, steps: bool
    ) -> Replica:
        return SingleReplica(algorithm, mesh, worker, problem, steps)
