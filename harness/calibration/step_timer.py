"""An algorithm whose workers time the steps of a run, each on a model of its own and without communication."""

from dataclasses import dataclass
from statistics import fmean
from typing import ClassVar

from typing_extensions import override

from algorithms.base import Baseline
from algorithms.parts.replica.flat import FlatReplica
from algorithms.sgd import SGD
from harness.core.worker import Worker
from harness.problems.base import Problem

LOADING = "step_timer/loading_s"
COMPUTING = "step_timer/computing_s"
WARM_UP = 5  # the first of this many parts of the steps does not count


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
        replica = FlatReplica(self, worker, problem)
        loading_s: list[float] = []
        computing_s: list[float] = []
        ended_s = 0.0
        for batch in replica.batches():
            loaded_s = worker.clock.now()
            loading_s.append(loaded_s - ended_s)
            replica.backward(batch)
            replica.step()
            replica.observe(batch)
            ended_s = worker.clock.now()
            computing_s.append(ended_s - loaded_s)
        first = min(len(loading_s) - 1, 1 + len(loading_s) // WARM_UP)
        worker.measure(LOADING, fmean(loading_s[first:]))
        worker.measure(COMPUTING, fmean(computing_s[first:]))


@dataclass(frozen=True)
class KernelTimer(SGD):
    """The native kernel of sequential SGD on every worker at once."""

    max_workers: ClassVar[int | None] = None
    decentralised: ClassVar[bool] = True
    compared_with: ClassVar[Baseline] = "nothing"
