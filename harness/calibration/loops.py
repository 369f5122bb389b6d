"""Times loops on workers, real or simulated, and fits constants so that both take equally long.

The loops take turns in short blocks, so that a temporary disturbance affects all loops equally. A time is the mean of
all iterations, interruptions included, on the worker that was the slowest in each block, as in any run.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from statistics import fmean
from typing import ClassVar

import torch
from typing_extensions import override

from algorithms.base import Algorithm, Baseline
from hardware.base import Hardware
from harness.calibration import twins
from harness.calibration.fit import Fit, Model, Seconds, Usual, fit, linear, means
from harness.core.worker import Worker
from harness.problems.base import Problem
from harness.problems.batch import Samples

BATCH = 16  # samples per step
ENDLESS = 1 << 40  # a sample budget that no measurement exhausts
PASSES = 2  # the fit is linearised this often, since the constants can change which worker waits for which

Step = Callable[[Samples], object]  # takes a step on a batch


class Bench:
    """The worker on which benchmark loops run, and its batches."""

    def __init__(self, worker: Worker, problem: Problem) -> None:
        self.worker = worker
        self._batches = worker.batches(problem, BATCH)
        self._weights = torch.zeros(1)

    def take(self, step: Step) -> None:
        """Take a step on the next batch and count it, as an algorithm does."""
        batch = next(self._batches)
        step(batch)
        self.worker.observe(self._weights, samples=len(batch))


Turn = Callable[[], object]  # one iteration of a loop
Loop = Callable[[Bench], Turn]  # prepares a loop on a worker; must be picklable


@dataclass(frozen=True)
class Length:
    """The length of a benchmark: warm-up iterations, blocks, and the untimed and timed iterations of a block."""

    first: int
    blocks: int
    untimed: int
    timed: int


REAL = Length(first=6, blocks=2, untimed=3, timed=10)
SIMULATED = Length(first=1, blocks=1, untimed=1, timed=1)  # all iterations are equal once DDP has rebuilt its buckets
STATELESS = Length(first=0, blocks=1, untimed=1, timed=1)  # for simulated loops that have nothing to warm up


@dataclass(frozen=True)
class Loops(Algorithm):
    """Measures the mean iteration time of each loop."""

    synchronous: ClassVar[bool] = True
    compared_with: ClassVar[Baseline] = "nothing"

    loops: Mapping[str, Loop]
    length: Length

    @override
    def train(self, worker: Worker, problem: Problem) -> None:
        bench = Bench(worker, problem)
        length = self.length
        turns = {case: loop(bench) for case, loop in self.loops.items()}
        worker.timing.start_clock()
        for turn in turns.values():
            for _ in range(length.first):
                turn()
        for block in range(length.blocks):
            for case, turn in turns.items():
                worker.barrier()
                for _ in range(length.untimed):
                    turn()
                begin_s = worker.clock.now()
                for _ in range(length.timed):
                    turn()
                worker.measure(f"{case}, block {block}", (worker.clock.now() - begin_s) / length.timed)


def seconds(machine: Hardware, loops: Mapping[str, Loop], length: Length | None = None) -> dict[str, float]:
    """Return the mean seconds of an iteration of each loop on the workers of a machine."""
    algorithm = Loops(1.0, BATCH, loops, length or (REAL if machine.kind == "real" else SIMULATED))
    found = twins.measured(machine, algorithm, twins.small_network(0, 1), ENDLESS)
    blocks = range(algorithm.length.blocks)
    return {case: fmean(found[f"{case}, block {block}_max"] for block in blocks) for case in loops}


def fitted(
    rounds: Sequence[Seconds],
    simulated: Model,
    guess: Mapping[str, float],
    most: Mapping[str, float] | None = None,
    usual: Usual = means,
    passes: int | None = None,
) -> Fit:
    """Fit the constants so that simulated loops take as long as the real loops in `rounds`.

    Args:
        simulated: returns the seconds of some of the measured loops, given the constants.
        guess: a typical value of each constant.
        most: upper bounds for some of the constants.
        passes: how often the fit is linearised; None for `PASSES`. One is exact if times are sums of the constants.
    """
    constants = guess
    for _ in range(passes or PASSES):
        found = fit(rounds, linear(simulated, constants, guess), guess, most, usual)
        constants = found.constants
    return found
