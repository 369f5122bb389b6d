"""An algorithm that times several steps in short slices, in turns, so that a drift of the machine affects all alike.

    worker 0   | baseline | run |  sleeps  | run | ...
    worker 1   |  sleeps  | run | baseline | run | ...

A *lap* is one timed iteration, a *slice* is a series of laps of one `Turn`, and a *cycle* has a slice of every turn.
The workers of a slice take equally many laps, since a loss may communicate. Worker 0 chooses that number from its
previous slice, and shares these numbers as the *plan* of the next cycle. A plan of zeros ends the measurement.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from itertools import count, islice
from typing import ClassVar, NamedTuple, override

import torch

from algorithms.base import Baseline
from algorithms.sgd import SGD
from harness.calibration.step_timer import (
    COMPUTING,
    LOADING,
    KernelTimer,
    Lap,
    StepTimer,
    average_laps,
    drop_warm_up,
)
from harness.core.worker import Worker
from harness.problems.base import Problem

WORKER_STEP = "step_timer/worker_step_s"
SLICE_S = 0.02  # a machine's speed changes within tenths of a second
FEWEST_CYCLES = 3  # each step gets at least this many slices
MOST_CORES = 4  # a step of a single worker moves among up to this many cores, since their speeds differ


class Turn(NamedTuple):
    """A step, and the number of cores that take it at once."""

    timer: StepTimer | KernelTimer
    cores: int


@dataclass(frozen=True, kw_only=True)
class SliceTimer(SGD):
    """Records the seconds of each turn's step as the metrics `{LOADING}/{index}` and `{COMPUTING}/{index}`.

    The metric `{WORKER_STEP}/{index}/{rank}` is their sum on one worker.

    Args:
        turns: either all are native kernels, or none is.
        turn_s: the time for which each step is repeated, over all its slices.
    """

    max_workers: ClassVar[int | None] = None
    decentralised: ClassVar[bool] = True
    needs_shared_memory: ClassVar[bool] = True
    compared_with: ClassVar[Baseline] = "nothing"

    turns: Sequence[Turn]
    turn_s: float

    @override
    def releases_gil(self, problem: Problem) -> bool:
        return isinstance(self.turns[0].timer, KernelTimer)

    @override
    def train(self, worker: Worker, problem: Problem) -> None:
        loops = self._start_loops(worker, problem)
        slices: dict[int, list[Lap]] = {index: [] for index in loops}  # the mean lap of each slice, by turn
        shared_plan = worker.memory.shared("the laps of each slice", torch.ones(len(self.turns), dtype=torch.int64))
        plan = shared_plan.tolist()
        worker.timing.start_clock()
        end_s = worker.clock.now() + self.turn_s * len(self.turns)
        cores_in_turn = min(MOST_CORES, worker.num_workers)
        for cycle in count(1):
            for index, num_laps in enumerate(list(plan)):
                worker.barrier()
                has_turn = self.turns[index].cores > 1 or worker.rank == (cycle - 1) % cores_in_turn
                if index in loops and has_turn:
                    laps = drop_warm_up(list(islice(loops[index], num_laps)))
                    slices[index].append(average_laps(laps))
                    plan[index] = max(1, round(SLICE_S * len(laps) / sum(lap.seconds for lap in laps)))
            if worker.rank == 0:  # it may overwrite the plan, since all others have read it before the last barrier
                is_last = cycle >= max(FEWEST_CYCLES, 2 * cores_in_turn) and worker.clock.now() >= end_s
                shared_plan.copy_(torch.tensor(0 if is_last else plan))
            worker.barrier()
            plan = shared_plan.tolist()
            if not any(plan):
                break
        for index, means in slices.items():
            mean = average_laps(drop_warm_up(means))
            worker.measure(f"{LOADING}/{index}", mean.loading_s)
            worker.measure(f"{COMPUTING}/{index}", mean.computing_s)
            worker.measure(f"{WORKER_STEP}/{index}/{worker.rank}", mean.seconds)

    def _start_loops(self, worker: Worker, problem: Problem) -> dict[int, Iterator[Lap]]:
        """Return the loop of each turn that this worker takes, by index. Equal steps share a loop and its model."""
        timers = [turn.timer for turn in self.turns]
        by_first_index: dict[int, Iterator[Lap]] = {}
        loops = {}
        for index, turn in enumerate(self.turns):
            if worker.rank >= (MOST_CORES if turn.cores == 1 else turn.cores):
                continue
            first = timers.index(turn.timer)
            if first not in by_first_index:
                by_first_index[first] = turn.timer.start_loop(worker, problem)
            loops[index] = by_first_index[first]
        return loops
