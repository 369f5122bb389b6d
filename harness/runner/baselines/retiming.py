"""Finds how long the baselines of a real run would have taken at the moment of that run.

A machine's speed changes within seconds, and a stored baseline may be days old. So its recorded times get a factor:

    a short baseline is repeated after the run, on the run's cores in turn (`repetition.py`)
    a long one gets the ratio of the run's slices to its own (`slices.py`)

A short run is repeated too, in turns with its baseline, and its factor is the median of these pairs.
"""

import math
import statistics
import time
from collections.abc import Iterator
from dataclasses import dataclass, replace
from itertools import cycle
from typing import NamedTuple

from harness.records.metrics import Summary, baseline_entries, compare, retarget
from harness.records.noise import TIMING_MARGIN
from harness.records.time_scale import TIMING_FACTOR, scale_rows, scale_times
from harness.runner.baselines.references import Reference
from harness.runner.baselines.repetition import Span
from harness.runner.baselines.setups import keep_one_worker, lengthen_baseline
from harness.runner.baselines.size import keep_first_steps
from harness.runner.baselines.slices import MARGIN, SAMPLE_S, STEP, Slices
from harness.runner.setup import Setup
from harness.terminal.progress import Progress

SELF_MARGIN = "speedup/self_margin_frac"
MOST_PAIRS = 5
ENOUGH_S = {2: 20.0, 3: 1.0}  # this many pairs suffice if they have taken these seconds, with the start of workers
ALONE_S = 0.5  # after two timings of the run with one worker, no further one begins later than this
FIRST_STEPS_S = 1.0  # in a baseline without slices, the steps of these first seconds take their place
FIRST_STEPS_MARGIN = 0.2  # the speed of one second can be this far from that of a whole run


class Slowdown(NamedTuple):
    """The time of some work now, divided by its recorded time, and two standard errors as a fraction of that."""

    factor: float
    margin: float


def compare_slices(now: Summary, reference: Reference) -> Slowdown | None:
    """Return the slowdown since a reference was trained, given the entries of a run's slices; None without any."""
    if not now:
        return None
    then = reference.summary
    if then.get(STEP) != now[STEP]:
        row = next((row for row in reference.rows if row["time/run_s"] >= FIRST_STEPS_S), reference.rows[-1])
        then = {SAMPLE_S: row["time/run_s"] / row["progress/sample"], MARGIN: FIRST_STEPS_MARGIN}
    return Slowdown(now[SAMPLE_S] / then[SAMPLE_S], math.hypot(now[MARGIN], then[MARGIN]))


def can_repeat_reference(reference: Setup) -> bool:
    """Return whether a baseline may run again after its run. A user's `train` might overwrite the run's files."""
    algorithm = reference.algorithm
    return algorithm.is_built_in and algorithm.compared_with == "sgd" and _can_repeat(reference)


@dataclass(frozen=True)
class Retiming:
    """Times the baselines of a run that has just finished. Its methods raise the error of a failed repetition.

    Args:
        sequential: the setup of the sequential baseline.
        slices: those of the run; None if it cannot have any.
    """

    setup: Setup
    summary: Summary
    sequential: Setup
    slices: Slices | None
    progress: Progress

    def time_baseline(self, baseline: Reference) -> Summary:
        """Return the summary entries that give the sequential baseline its speed; {} if nothing can be timed."""
        target = self.setup.settings.target if baseline.extent == "full" else None
        recorded = retarget(baseline.summary, baseline.rows, target)
        first = compare(self.summary if target else retarget(self.summary, [], None), recorded)
        if "speedup/throughput" not in first:
            return {}
        sequential = self.sequential
        if self.setup.budget_recipe and recorded.get("stat/epochs_to_target", 0.0) > sequential.epochs:
            sequential = lengthen_baseline(sequential)
        run_span = Span.of(self.setup, self.summary, first["speedup/throughput_over"])
        baseline_span = Span.of(sequential, recorded, first["speedup/throughput_over"])
        may_repeat = baseline.extent == "full" and can_repeat_reference(sequential)
        repeats_run = may_repeat and run_span.is_short and _can_repeat(self.setup)
        repeats_baseline = may_repeat and baseline_span.is_short

        entries: Summary = {}
        sliced = None if repeats_baseline else self._compare_slices(self.slices, baseline)
        if sliced is not None:
            entries = {TIMING_FACTOR: sliced.factor, TIMING_MARGIN: sliced.margin}
        if repeats_baseline:
            pairs = self._repeat_baseline(baseline_span, run_span if repeats_run else None)
            entries |= self._summarize_pairs(pairs, first["speedup/throughput"])
            if not repeats_run:
                entries["speedup/timed_once"] = "run"
        elif repeats_run:
            entries |= self._summarize_pairs(self._repeat_run(run_span, baseline, sliced), first["speedup/throughput"])
            if sliced is None:
                entries["speedup/timed_once"] = "baseline"
        return baseline_entries(recorded) | entries if entries else {}

    def time_alone(self, alone: Reference) -> tuple[Reference, Summary]:
        """Return the run with one worker at the machine's present speed, and the summary entry of its margin."""
        if self.slices is None:
            return alone, {}
        whole = keep_one_worker(self.setup)
        span = Span.of(keep_first_steps(whole) or whole, alone.summary, "run")
        slowdown = None
        if alone.summary.get(STEP) == self.slices.step_id:
            slowdown = self._compare_slices(self.slices, alone)
        elif span.is_short and can_repeat_reference(whole) and not alone.limit:
            slowdown = self._repeat_alone(span, alone.is_reused)
        if slowdown is None:
            return alone, {}
        rows = scale_rows(alone.rows, slowdown.factor)
        summary = scale_times(alone.summary, slowdown.factor)
        return replace(alone, rows=rows, summary=summary), {SELF_MARGIN: slowdown.margin}

    def _compare_slices(self, slices: Slices | None, reference: Reference) -> Slowdown | None:
        """Take the missing slices, and return the result of `compare_slices`."""
        if slices is None:
            return None
        slices.fill_up()
        return compare_slices(slices.summarize(self.summary), reference)

    def _repeat_baseline(self, baseline_span: Span, run_span: Span | None) -> Iterator[float]:
        """Yield the factor of each repetition of the baseline. Between them the run is repeated, if it has a span."""
        run_slowdown = 1.0
        for cpu in cycle(self.slices.cpus if self.slices else [None]):
            yield baseline_span.measure_slowdown(cpu) / run_slowdown
            if run_span is not None:
                run_slowdown = run_span.measure_slowdown()

    def _repeat_run(self, span: Span, baseline: Reference, first: Slowdown | None) -> Iterator[float]:
        """Yield the factor of the run itself, whose slices gave `first`, and then that of each repetition."""
        yield first.factor if first else 1.0
        while True:
            slices = Slices(self.sequential, self.progress) if first else None
            run_slowdown = span.measure_slowdown(None, slices)
            sliced = self._compare_slices(slices, baseline) or first
            yield (sliced.factor if sliced else 1.0) / run_slowdown

    def _summarize_pairs(self, pairs: Iterator[float], throughput: float) -> Summary:
        """Take enough factors, and return their summary entries. `throughput` is the speedup of the recorded times."""
        begin_s = time.perf_counter()
        factors: list[float] = []
        with self.progress.phase("timing the run and its baseline again", None, of="pairs", rate="") as update:
            while len(factors) < MOST_PAIRS and time.perf_counter() - begin_s < ENOUGH_S.get(len(factors), math.inf):
                factors.append(next(pairs))
                update(len(factors))
        return {
            TIMING_FACTOR: statistics.median(factors),
            "speedup/timings": len(factors),
            "speedup/throughput_min": throughput * min(factors),
            "speedup/throughput_max": throughput * max(factors),
        }

    def _repeat_alone(self, span: Span, is_reused: bool) -> Slowdown:
        assert self.slices is not None
        cpus = self.slices.cpus
        end_s = time.perf_counter() + ALONE_S
        factors = [] if is_reused else [1.0]
        while len(factors) < 2 or (len(factors) < MOST_PAIRS and time.perf_counter() < end_s):
            factors.append(span.measure_slowdown(cpus[len(factors) % len(cpus)]))
        factor = statistics.median(factors)
        return Slowdown(factor, 2 * statistics.stdev(factors) / factor / math.sqrt(len(factors)))


def _can_repeat(setup: Setup) -> bool:
    """Return whether a run can be executed again at little cost. The ranks of a launcher run only one program."""
    settings = setup.settings
    is_plain = not (settings.checkpoint.is_on or settings.faults.is_on or settings.replay or setup.problem.is_large)
    is_plain = is_plain and setup.timetable is None
    return setup.hardware.clock_kind == "wall" and not setup.hardware.joins_world and is_plain
