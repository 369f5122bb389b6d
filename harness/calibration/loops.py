"""Times loops on workers, real or simulated, and fits constants so that both take equally long.

The loops take turns in short blocks, so that a temporary disturbance affects all loops equally. A time is the mean of
all iterations and workers, interruptions included. Only loops that communicate wait for the slowest worker.

A core of a shared machine changes its speed by a third within a second. So real workers time a tiny fixed step, the
*probe* of `step_probe.py`, before and after each block, and all blocks are rescaled to the probe's mean time.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from itertools import pairwise, product
from statistics import fmean, median
from timeit import repeat
from typing import ClassVar, override

import torch

from algorithms.base import Algorithm, Baseline
from hardware.base import Hardware
from harness.calibration import twins
from harness.calibration.fit import Fit, Model, Seconds, Usual, fit, linear, means
from harness.calibration.step_probe import prepare_step_probe
from harness.core.worker import Worker
from harness.problems.base import Problem
from harness.problems.batch import Samples

BATCH = 16  # samples per step
ENDLESS = 1 << 40  # a sample budget that no measurement exhausts
PASSES = 2  # the fit is linearised this often, since the constants can change which worker waits for which
PROBE = "probe"  # the name under which workers report the probe's time
PROBE_TURNS = 3  # the untimed turns of a probe, and also its timed ones

Step = Callable[[Samples], object]  # takes a step on a batch


class Bench:
    """The worker on which benchmark loops run, and its batches."""

    def __init__(self, worker: Worker, problem: Problem) -> None:
        self.worker = worker
        self._batches = worker.batches(problem, BATCH)
        self._weights = torch.zeros(1)  # a stand-in for the model that `observe` expects

    def take(self, step: Step) -> None:
        """Take a step on the next batch and count it, as an algorithm does."""
        batch = next(self._batches)
        step(batch)
        self.worker.observe(self._weights, samples=len(batch))


Turn = Callable[[], object]  # one iteration of a loop
Loop = Callable[[Bench], Turn]  # prepares a loop on a worker; must be picklable


@dataclass(frozen=True)
class Length:
    """The length of a benchmark, for each of its loops."""

    first: int  # the warm-up iterations before all blocks
    blocks: int
    untimed: int  # the iterations with which a block begins
    timed: int  # the iterations that follow them


REAL = Length(first=6, blocks=2, untimed=3, timed=10)
SIMULATED = Length(first=1, blocks=1, untimed=1, timed=1)  # all iterations are equal once DDP has rebuilt its buckets
STATELESS = Length(first=0, blocks=1, untimed=1, timed=1)  # for simulated loops that have nothing to warm up


@dataclass(frozen=True)
class Loops(Algorithm):
    """Measures the mean iteration time of each loop, and with `is_probed` the machine's speed between the blocks."""

    synchronous: ClassVar[bool] = True
    compared_with: ClassVar[Baseline] = "nothing"

    loops: Mapping[str, Loop]
    length: Length
    is_probed: bool = False

    @override
    def train(self, worker: Worker, problem: Problem) -> None:
        bench = Bench(worker, problem)
        length = self.length
        turns = {case: loop(bench) for case, loop in self.loops.items()}
        worker.timing.start_clock()
        for turn in turns.values():
            for _ in range(length.first):
                turn()
        self._time_probe(worker, 0)
        for number, (block, case) in enumerate(product(range(length.blocks), turns), 1):
            turn = turns[case]
            worker.barrier()
            for _ in range(length.untimed):
                turn()
            begin_s = worker.clock.now()
            for _ in range(length.timed):
                turn()
            worker.measure(f"{case}, block {block}", (worker.clock.now() - begin_s) / length.timed)
            self._time_probe(worker, number)

    def _time_probe(self, worker: Worker, number: int) -> None:
        """Time the probe after `number` blocks. Workers 0 and 1 take turns at this."""
        if not self.is_probed:
            return
        worker.barrier()
        if worker.rank == number % min(2, worker.num_workers):
            times_s = repeat(prepare_step_probe(), timer=worker.clock.now, repeat=2 * PROBE_TURNS, number=1)
            worker.measure(f"{PROBE} {number}", median(times_s[PROBE_TURNS:]))  # the first half has only warmed up


def seconds(machine: Hardware, loops: Mapping[str, Loop], length: Length | None = None) -> dict[str, float]:
    """Return the mean seconds of an iteration of each loop on a machine's workers."""
    is_real = machine.kind == "real"
    length = length or (REAL if is_real else SIMULATED)
    algorithm = Loops(learning_rate=1.0, batch_size=BATCH, loops=loops, length=length, is_probed=is_real)
    metrics = twins.measured(machine, algorithm, twins.small_network(hidden_layers=0, units=1), ENDLESS)
    blocks = product(range(length.blocks), loops)  # in the order of running: each case's block 0, then each one's next
    blocks_s = [metrics[f"{case}, block {block}_mean"] for block, case in blocks]
    if is_real:
        probes_s = [metrics[f"{PROBE} {number}_mean"] for number in range(len(blocks_s) + 1)]
        blocks_s = rescale_blocks(blocks_s, probes_s)
    blocks_s_by_case = {case: blocks_s[index :: len(loops)] for index, case in enumerate(loops)}
    return {case: fmean(times_s) for case, times_s in blocks_s_by_case.items()}


def rescale_blocks(blocks_s: Sequence[float], probes_s: Sequence[float]) -> list[float]:
    """Return the times that blocks would have at the probes' mean speed, given the probes before and after each.

    >>> rescale_blocks([10.0, 15.0, 20.0], [1.0, 1.0, 2.0, 2.0])
    [15.0, 15.0, 15.0]
    """
    mean_s = fmean(probes_s)
    return [block_s * mean_s / fmean(around) for block_s, around in zip(blocks_s, pairwise(probes_s), strict=True)]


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
        last_fit = fit(rounds, linear(simulated, constants, guess), guess, most, usual)
        constants = last_fit.constants
    return last_fit
