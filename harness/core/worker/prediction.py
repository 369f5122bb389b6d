"""The parts of a worker in a prediction, whose tensors have shapes but no values.

A prediction deals and counts samples as any run does. It draws no order, reads no rows, checks no model, and has no
snapshots or curves. The ordinary parts do not know that these exist.
"""

import time
from typing import override

import torch

from harness.core.contract.observation import Observation
from harness.core.contract.place import Place
from harness.core.contract.rows import Rows
from harness.core.program.program import Program
from harness.core.worker.observing.curves import NoCurves
from harness.core.worker.observing.model_watch import ModelWatch
from harness.core.worker.observing.observer import NO_PARAMETERS, Observer
from harness.core.worker.observing.shards import Observed, Part
from harness.core.worker.parts import Parts
from harness.core.worker.samples.index_sampler import IndexSampler
from harness.core.worker.samples.orders import Orders
from harness.core.worker.samples.presence import build_presence
from harness.core.worker.samples.reader import WorkerReader
from harness.core.worker.samples.sampler import Sampler
from harness.core.worker.saving.state import State
from harness.problems.base import Problem
from harness.sampling.policies import Share


def build_prediction_parts(place: Place, program: Program) -> Parts:
    """Return the parts of a worker whose problem has fake tensors."""
    watch = NoWatch(place, program)
    observer = CountingObserver(place, program, NoCurves(place, program))
    state = State(place, program, observer)
    presence = build_presence(place, program, state, observer)
    indices = IndexSampler(place, program, presence, EmptyOrders)
    sampler = PredictionSampler(place, program, state, watch, indices, NoReader())
    return Parts(watch, observer, state, presence, sampler)


class NoWatch(ModelWatch):
    """Checks no model, also if an algorithm switches the watch on."""

    @override
    def _has_users_model(self) -> bool:
        return False


class CountingObserver(Observer):
    """Counts samples and updates, and reports once, at the end. Of synchronous workers only rank 0 counts."""

    @override
    def observe(self, model: Observed, samples: int, updates: int, part: Part | None) -> None:
        if self._synchronous:
            if self._place.rank > 0:
                return
            samples *= self._shares  # rank 0's step stands for that of all workers
        self._count_step(model, samples, updates, part)
        self.point.keep()

    @override
    def finish(self) -> None:
        """Report the time and the counts. Synchronizing before the end would have delayed the host."""
        if self._model is not None:
            place = self._place
            place.settle()
            place.report(Observation(place.clock.now(), time.perf_counter(), self.samples, self.updates, NO_PARAMETERS))

    @override
    def finish_rounds(self) -> None:
        """Report nothing, since a server has no model to copy."""

    @override
    def last(self) -> None:
        return None


class EmptyOrders(Orders):
    """Orders whose indices have no values, also for a stream. They take no memory, so each is one block."""

    @override
    def _choose_block(self, share: Share, length: int) -> int:
        return length

    @override
    def _draw_rows(self, share: Share, placed: Rows | None, epoch: int, length: int) -> torch.Tensor:
        return torch.empty(length, dtype=torch.int32)


class NoReader(WorkerReader):
    """Remembers no batch, so the problem makes the rows of each itself."""

    def __init__(self) -> None:
        self.is_on = False

    @override
    def rows(self, problem: Problem, samples: torch.Tensor) -> None:
        return None

    @override
    def readings(self) -> list[int]:
        return []

    @override
    def forget(self, readings: list[int]) -> None:
        pass

    @override
    def close(self) -> None:
        pass


class PredictionSampler(Sampler):
    """A sampler that weights no gradient and opens no stream."""

    @override
    def _weigh(self, problem: Problem) -> Problem:
        return problem

    @override
    def _finish_stream(self) -> int:
        return 0
