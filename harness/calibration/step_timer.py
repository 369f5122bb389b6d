"""Algorithms whose workers time the steps of a run, each on a model of its own and without communication."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import ClassVar, NamedTuple, override

from algorithms.base import Baseline
from algorithms.flat import flat_parameters
from algorithms.parts.replica.flat import FlatReplica
from algorithms.parts.shared_memory.replicas import UnsharedModel
from algorithms.sgd import SGD
from harness.core.worker import Worker
from harness.problems.base import Problem

LOADING = "step_timer/loading_s"
COMPUTING = "step_timer/computing_s"
WARM_UP = 5  # the first 1 / WARM_UP of the laps does not count


class Lap(NamedTuple):
    """The seconds of one iteration of a loop. That is one step, except in a native kernel."""

    loading_s: float
    computing_s: float
    steps: int = 1

    @property
    def seconds(self) -> float:
        """The whole time of the iteration."""
        return self.loading_s + self.computing_s


def drop_warm_up(laps: Sequence[Lap]) -> Sequence[Lap]:
    """Return the laps without the first ones, in which caches are cold. The last lap always stays."""
    return laps[min(len(laps) - 1, 1 + len(laps) // WARM_UP) :]


def average_laps(laps: Sequence[Lap]) -> Lap:
    """Return the mean seconds of one step."""
    steps = sum(lap.steps for lap in laps)
    return Lap(sum(lap.loading_s for lap in laps) / steps, sum(lap.computing_s for lap in laps) / steps)


@dataclass(frozen=True)
class StepTimer(SGD):
    """Sequential SGD on every worker at once. The workers take equally many steps, since a loss may communicate."""

    max_workers: ClassVar[int | None] = None
    decentralised: ClassVar[bool] = True
    uses_standard_step: ClassVar[bool] = True
    supports_sparse_gradients: ClassVar[bool] = True
    compared_with: ClassVar[Baseline] = "nothing"

    @override
    def train(self, worker: Worker, problem: Problem) -> None:
        mean = average_laps(drop_warm_up(list(self.start_loop(worker, problem))))
        worker.measure(LOADING, mean.loading_s)
        worker.measure(COMPUTING, mean.computing_s)

    def start_loop(self, worker: Worker, problem: Problem) -> Iterator[Lap]:
        """Build the model, and return an iterator that takes a step for each lap that it yields."""
        replica = FlatReplica(self, worker, problem)

        def take_steps() -> Iterator[Lap]:
            begin_s = worker.clock.now()
            for batch in replica.batches():
                loaded_s = worker.clock.now()
                replica.backward(batch)
                replica.step()
                replica.observe(batch)
                yield Lap(loaded_s - begin_s, worker.clock.now() - loaded_s)
                begin_s = worker.clock.now()

        return take_steps()


@dataclass(frozen=True)
class KernelTimer(SGD):
    """The native kernel of sequential SGD on every worker at once."""

    max_workers: ClassVar[int | None] = None
    decentralised: ClassVar[bool] = True
    compared_with: ClassVar[Baseline] = "nothing"

    def start_loop(self, worker: Worker, problem: Problem) -> Iterator[Lap]:
        """Build the model, and return an iterator that runs the kernel on a chunk for each lap that it yields."""
        assert problem.kernel is not None
        replica = UnsharedModel(worker, flat_parameters(problem.build_model(worker.device, worker.seed)))
        chunks = worker.kernels.batches(problem.kernel, worker.kernels.chunk_size)

        def run_chunks() -> Iterator[Lap]:
            for kernel, samples in chunks:
                begin_s = worker.clock.now()  # a real run has only its kernels on the clock
                kernel(replica.model, samples, self.learning_rate)
                lap = Lap(0.0, worker.clock.now() - begin_s, len(samples))
                replica.processed(len(samples), updates=len(samples))
                yield lap

        return run_chunks()
