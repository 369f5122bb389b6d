"""Measures the machine's speed during a real run, by timing the baseline's first steps in short slices.

    core 0   | run ...... | slice |       | run ...... | slice |       | run ...
    core 1   | run ...... |       | slice | run ...... |       | slice | run ...

The cores of a shared host can differ by 20% for minutes, so the slices take the run's cores in turn, while the run and
its clock are paused. A baseline is trained between the same slices, on its own core. Its recorded times are later
multiplied by the slices' time now, divided by their time then. Cold caches cancel in that ratio, and a step whose cost
changes during training keeps its recorded course.
"""

import math
import statistics
import threading
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack, closing
from dataclasses import asdict
from itertools import chain, zip_longest
from typing import NamedTuple

import psutil
from typing_extensions import override

from hardware.real.cores.topology import Topology
from hardware.real.machine import RealMachine
from harness.calibration.standby import SLICE_S, TimeSlice, start_standby
from harness.calibration.step_slices import MOST_CORES
from harness.core.contract.monitor import Interlude
from harness.environment.limits import free_bytes
from harness.records.canonical import digest
from harness.records.metrics import Summary
from harness.runner.baselines.timers import make_endless_program, make_timer
from harness.runner.setup import Setup
from harness.terminal.progress import Progress

SAMPLE_S = "perf/slice_sample_s"
MARGIN = "perf/slice_margin_frac"
COUNT = "perf/slices"
STEP = "perf/slice_step_id"

FEWEST_SLICES = 6  # a run that has had fewer gets the others after its end
GAP_S = 0.4  # the shortest time between two pauses for slices
GAP_FRAC = 0.1  # the pauses of a long run are this fraction of its time so far apart
GAP_STEPS = 30  # and at least this many steps, since a pause can move a part of a step off the clock
ROOM = 3  # a second model has room if the free memory is this multiple of the memory of this process


class Slice(NamedTuple):
    """The samples that the run had processed before a slice, and the seconds for each sample of the slice."""

    run_samples: float
    sample_s: float


def can_take_slices(setup: Setup) -> bool:
    """Return whether a second model can train beside a run.

    Its loader processes would read ahead during the run. A launcher's ranks run only one program. On a GPU it would
    take memory that the run may need.
    """
    if not isinstance(setup.hardware, RealMachine) or setup.settings.loader.num_workers or setup.problem.is_large:
        return False
    return free_bytes() > ROOM * psutil.Process().memory_info().rss


class Slices(Interlude):
    """The slices of one execution. Their worker starts only when the first one is due.

    Args:
        sequential: the baseline, whose steps are timed.
        progress: prints a line if the slices fail. The run goes on without them.

    Attributes:
        step_id: a hash of the step that the slices time.
        cpus: the CPUs that the slices take in turn; `[None]` if workers are not pinned.
    """

    def __init__(self, sequential: Setup, progress: Progress) -> None:
        assert isinstance(sequential.hardware, RealMachine)
        self.sequential = sequential
        self.step_id = digest(asdict(sequential.work))
        self.cpus: Sequence[int | None] = [None]
        self._machine = sequential.hardware
        self._progress = progress
        self._taken: list[Slice] = []
        self._workers: dict[int | None, TimeSlice] = {}  # by NUMA node, so that each has its model in local memory
        self._closing = ExitStack()
        self._is_cancelled = threading.Event()
        self._began_s = math.inf
        self._due_s = math.inf

    @override
    def close(self) -> None:
        self._workers.clear()
        self._closing.close()

    @override
    def use_cpus(self, cpus: Sequence[int]) -> None:
        self.cpus = choose_cpus(self._machine.topology, cpus) or [None]

    @override
    def begin(self, host_s: float) -> None:
        self._began_s = host_s
        self._due_s = host_s + GAP_S / 2

    @override
    def is_due(self) -> bool:
        return time.perf_counter() >= self._due_s and not self._is_cancelled.is_set()

    @override
    def run(self, samples: float, hold: Callable[[float], None]) -> None:
        step_s = self._take_slice(samples, hold)
        if step_s < SLICE_S:
            self._take_slice(samples, hold)
        now_s = time.perf_counter()
        self._due_s = now_s + max(GAP_S, GAP_FRAC * (now_s - self._began_s), GAP_STEPS * step_s)

    @override
    def cancel(self) -> None:
        self._is_cancelled.set()

    @override
    def finish(self) -> None:
        if self._taken:
            self.fill_up()

    def fill_up(self) -> None:
        """Take the slices that are missing to `FEWEST_SLICES`, once the run has ended."""
        with closing(self):
            for _ in range(FEWEST_SLICES - len(self._taken)):
                self._take_slice(math.inf)

    def summarize(self, summary: Summary) -> Summary:
        """Return the summary entries of the slices up to a run's target, or else of all; {} if there are too few."""
        if len(self._taken) < FEWEST_SLICES:
            return {}
        epochs = summary.get("stat/epochs_to_target") or math.inf
        count = sum(taken.run_samples <= epochs * self.sequential.problem.num_samples for taken in self._taken)
        counted = self._taken[: max(FEWEST_SLICES, count)]
        sample_s, margin = average_slices(counted)
        return {SAMPLE_S: sample_s, MARGIN: margin, COUNT: len(counted), STEP: self.step_id}

    def _take_slice(self, samples: float, hold: Callable[[float], None] = lambda seconds: None) -> float:
        """Take a slice on the next CPU, and return the seconds of a step; infinity once the slices have ended."""
        if self._is_cancelled.is_set():
            return math.inf
        begin_s = time.perf_counter()
        cpu = self.cpus[len(self._taken) % len(self.cpus)]
        try:
            time_slice = self._find_worker(cpu)
            hold(SLICE_S)
            step_s = time_slice(cpu)
        except Exception as error:
            if not self._is_cancelled.is_set():
                self._progress.say(
                    f"note: the speed of the baseline is not measured now, since a slice failed: {error}"
                )
            self._taken.clear()
            self.cancel()
            self.close()
            return math.inf
        finally:
            self.busy_s += time.perf_counter() - begin_s
        batch_size = self.sequential.algorithm.count_batch_samples(self.sequential.problem)
        self._taken.append(Slice(samples, step_s / batch_size))
        return step_s

    def _find_worker(self, cpu: int | None) -> TimeSlice:
        """Return the worker of a CPU's NUMA node, which is started at its first use."""
        node = next((core.node for core in self._machine.topology.cores if cpu in core.cpus), None)
        if node not in self._workers:
            program = make_endless_program(make_timer(self.sequential))
            standby = start_standby(program, self._machine.pin_to(cpu), self._is_cancelled)
            self._workers[node] = self._closing.enter_context(standby)
        return self._workers[node]


def make_slices(sequential: Setup, progress: Progress) -> Slices | None:
    """Return the slices for one execution beside this baseline; None unless it `can_take_slices`."""
    return Slices(sequential, progress) if can_take_slices(sequential) else None


def choose_cpus(topology: Topology, run_cpus: Sequence[int]) -> list[int]:
    """Return a few of a run's CPUs, from its sockets in turn. The topology of a single worker has no slow cores."""
    by_socket: dict[int, list[int]] = {}
    for core in topology.cores:
        used = [cpu for cpu in core.cpus if cpu in run_cpus]
        by_socket.setdefault(core.socket, []).extend(used[:1])
    in_turn = chain.from_iterable(zip_longest(*by_socket.values()))
    return [cpu for cpu in in_turn if cpu is not None][:MOST_CORES]


def average_slices(slices: Sequence[Slice]) -> tuple[float, float]:
    """Return the seconds of a sample at the slices' mean rate, and two standard errors as a fraction of that.

    Late slices of a long run are further apart, and weigh more. Those after the run weigh like the last one in it.

    >>> average_slices([Slice(100, 2.0), Slice(100, 2.0), Slice(300, 0.5), Slice(math.inf, 0.5)])[0]
    0.6666666666666666
    """
    weights = []
    weight = 1.0
    before = 0.0
    for taken in slices:
        if before < taken.run_samples < math.inf:
            weight = taken.run_samples - before
            before = taken.run_samples
        weights.append(weight)
    rates = [1 / taken.sample_s for taken in slices]
    rate = statistics.fmean(rates, weights)
    error = statistics.stdev(rates) * math.hypot(*weights) / sum(weights)
    return 1 / rate, 2 * error / rate
