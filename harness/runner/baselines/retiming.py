"""Times a short real run and its baseline again, in turns, so that its speedup is a median and has a spread.

A machine's speed changes within seconds, and a stored baseline may be days old. A repetition trains only up to the
samples over which the throughput counts. It evaluates and records nothing, so the statistical efficiency stays.

A user's algorithm repeats its whole budget. Searches, ensembles, large models and runs under a launcher are timed once,
as are runs with checkpoints, faults, `replay` or a named baseline. A comparison aligns the recorded times with these
timings (`harness/compare/ranking/timings.py`), unless it has another target.
"""

import math
import statistics
import time
from collections.abc import Callable
from dataclasses import dataclass, replace

import numpy as np
import torch
from typing_extensions import override

from harness.core.contract.monitor import Monitor
from harness.core.contract.observation import Observation
from harness.records.metrics import TIMING_FACTOR, Summary, baseline_entries, compare, retarget
from harness.runner.baselines.references import Reference
from harness.runner.baselines.setups import FOUND, lengthen_baseline, make_baseline
from harness.runner.evaluation.snapshots import group_by_point, stamp_point
from harness.runner.program.making import make_program
from harness.runner.setup import Setup
from harness.terminal.progress import Progress

SHORT_S = 2.0  # a run that trains for longer is timed once
MOST_PAIRS = 5
ENOUGH_S = {2: 20.0, 3: 1.0}  # this many pairs suffice if they have taken these seconds, with the start of workers


class _TimesOnly(Monitor):
    """Asks for no probes, and keeps only the counts and times of snapshots."""

    @property
    @override
    def probes_from(self) -> float:
        return math.inf

    @override
    def keep(self, observation: Observation) -> Observation:
        return replace(observation, parameters=torch.empty(0), part=None, buffers={})


@dataclass(frozen=True)
class _Span:
    """The first samples of a recorded run, over which its throughput counts.

    Args:
        seconds: their recorded time.
        run_s: the recorded time of the whole run.
        exchange_s: the part of that time which averaging the workers' models takes.
    """

    setup: Setup
    samples: float
    seconds: float
    run_s: float
    exchange_s: float = 0.0

    @classmethod
    def of(cls, setup: Setup, summary: Summary, over: str) -> "_Span":
        """Return the span up to the target, or the whole run, as `speedup/throughput_over` says."""
        run_s = summary["time/run_s"]
        if over == "run":
            return cls(setup, summary["progress/sample"], run_s, run_s)
        seconds = summary["target/time_s"]
        samples = summary["target/samples_per_s"] * seconds
        return cls(setup, samples, seconds, run_s, summary.get("target/exchange_s", 0.0))

    @property
    def needs_whole_budget(self) -> bool:
        """Whether a repetition must not end early. A user's `train` may end by writing its results to a file."""
        algorithm = self.setup.algorithm
        return algorithm.plans_by_budget or not algorithm.is_built_in

    @property
    def is_short(self) -> bool:
        """Whether a repetition takes little time."""
        if self.needs_whole_budget:
            return self.run_s <= SHORT_S and not self.setup.settings.budget.may_end_early
        return self.seconds <= SHORT_S

    def measure_slowdown(self) -> float:
        """Train on these samples again, and return the new time divided by the recorded one; 1 for a long span."""
        if not self.is_short:
            return 1.0
        setup = self.setup
        program = make_program(setup, probes=True)
        end = math.ceil(round(self.samples, 6))
        budget = program.budget_samples
        rounds = setup.preflight.rounds
        stride = setup.stride if rounds is None else math.ceil(rounds.report_samples * rounds.reports)
        if not self.needs_whole_budget:  # all workers must still have whole batches at the end of the span
            budget = min(budget, end + (setup.num_workers + 1) * stride)
        milestones = sorted({each for each in (max(stride, end - stride), end, budget) if each <= budget})
        program = replace(
            program, budget_samples=budget, milestones=milestones, ending=None, evaluates_on_workers=False
        )
        program = replace(program, round_limit=None)  # the samples end the repetition
        execution = setup.machine.execute(program, _TimesOnly(lambda samples: None))
        if execution.failure is not None:
            raise execution.failure
        snapshots = [each for each in execution.observations if not each.is_probe]
        stamps = [*map(stamp_point, group_by_point(snapshots, setup.num_workers))]
        samples = [0, *(each.samples + each.in_flight for each in stamps)]
        seconds = float(np.interp(self.samples, samples, [0.0, *(each.time_s for each in stamps)]))
        return (seconds + self.exchange_s) / self.seconds


def repeat_timings(
    setup: Setup,
    summary: Summary,
    baseline: Reference,
    tuned: Setup | None,
    progress: Progress,
    before: Callable[[], None],
) -> Summary:
    """Return the summary entries of repeated timings; {} if both runs are long, or cannot be repeated.

    Args:
        summary: the summary of the run, which has just finished. It is the first of the run's timings.
        tuned: the sequential run of `baseline=tuned`.
        before: is called before the first repetition, if there is one.

    Raises:
        TwinclockError: if a repetition fails.
    """
    if baseline.extent != "full" or not _can_repeat(setup):
        return {}
    recorded = retarget(baseline.summary, baseline.rows, setup.settings.target)
    first = compare(summary, recorded)
    if "speedup/throughput" not in first:
        return {}
    own = _Span.of(setup, summary, first["speedup/throughput_over"])
    sequential = tuned or make_baseline(setup)
    if setup.budget_recipe and recorded.get("stat/epochs_to_target", 0.0) > sequential.epochs:
        sequential = lengthen_baseline(sequential)
    other = _Span.of(sequential, recorded, first["speedup/throughput_over"])
    if not (own.is_short or other.is_short):
        return {}
    before()
    factors = _time_pairs(own, other, progress)
    once = {} if own.is_short and other.is_short else {"speedup/timed_once": "baseline" if own.is_short else "run"}
    return {
        **baseline_entries(recorded),
        **once,
        TIMING_FACTOR: statistics.median(factors),
        "speedup/timings": len(factors),
        "speedup/throughput_min": first["speedup/throughput"] * min(factors),
        "speedup/throughput_max": first["speedup/throughput"] * max(factors),
    }


def _time_pairs(own: _Span, baseline: _Span, progress: Progress) -> list[float]:
    """Return the speedup of each pair of timings, divided by the speedup of the two recorded runs."""
    begin_s = time.perf_counter()
    factors: list[float] = []
    with progress.phase("timing the run and its baseline again", None, of="pairs", rate="") as update:
        while len(factors) < MOST_PAIRS and time.perf_counter() - begin_s < ENOUGH_S.get(len(factors), math.inf):
            slowdown = own.measure_slowdown() if factors else 1.0
            factors.append(baseline.measure_slowdown() / slowdown)
            update(len(factors))
    return factors


def _can_repeat(setup: Setup) -> bool:
    """Return whether both runs can be executed again at little cost. The ranks of a launcher run only one program."""
    settings = setup.settings
    is_plain = not (settings.checkpoint.is_on or settings.faults.is_on or settings.replay or setup.problem.is_large)
    is_plain = is_plain and setup.timetable is None
    knows_baseline = settings.baseline in (*FOUND, "tuned") and setup.algorithm.compared_with == "sgd"
    return setup.hardware.clock_kind == "wall" and not setup.hardware.joins_world and is_plain and knows_baseline
