"""Times a real run or its baseline again.

A repetition trains only up to the samples over which the throughput counts. It evaluates and records nothing, so the
statistical efficiency stays. A user's algorithm repeats its whole budget.
"""

import math
from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import NamedTuple, override

import numpy as np
import torch

from harness.core.contract.monitor import Monitor
from harness.core.contract.observation import Observation
from harness.records.metrics import Summary
from harness.runner.evaluation.snapshots import group_by_point, stamp_point
from harness.runner.program.making import make_program
from harness.runner.setup import Setup

SHORT_S = 2.0  # a run or a baseline that trains for at most this long is timed several times


class RelativeTime(NamedTuple):
    """A measured time divided by the recorded one, and the fraction of it that other programs took."""

    factor: float
    disturbed_frac: float


class _TimesOnly(Monitor):
    """Asks for no probes (the extra snapshots that locate the target), and keeps only counts and times of snapshots."""

    @property
    @override
    def probes_from(self) -> float:
        return math.inf

    @override
    def keep(self, observation: Observation) -> Observation:
        return replace(observation, parameters=torch.empty(0), part=None, buffers={})


@dataclass(frozen=True)
class FirstSamples:
    """The first samples of a recorded run, over which its throughput counts.

    Args:
        seconds: the recorded time of these samples.
        run_s: the recorded time of the whole run.
        exchange_s: the part of `seconds` which averaging the workers' models takes.
    """

    setup: Setup
    samples: float
    seconds: float
    run_s: float
    exchange_s: float = 0.0

    @classmethod
    def of(cls, setup: Setup, summary: Summary, over: str) -> FirstSamples:
        """Return the span of a recorded run. `over` is "target" or "run", like `speedup/throughput_over`."""
        run_s = summary["time/run_s"]
        if over == "run":
            return cls(setup, samples=summary["progress/sample"], seconds=run_s, run_s=run_s)
        seconds = summary["target/time_s"]
        samples = summary["target/samples_per_s"] * seconds
        return cls(setup, samples, seconds, run_s, summary.get("target/exchange_s", 0.0))

    @property
    def needs_whole_budget(self) -> bool:
        """Whether a repetition must not end early. A user's `train` may end by writing its results to a file."""
        algorithm = self.setup.algorithm
        return algorithm.plans_by_budget or algorithm.compared_with == "itself" or not algorithm.is_built_in

    @property
    def repetition_s(self) -> float:
        """The seconds for which a repetition would train; infinite if it would not do the work of the recorded run."""
        setup = self.setup
        settings = setup.settings
        has_events = settings.checkpoint.is_on or settings.faults.is_on or setup.timetable is not None
        if has_events or settings.replay or setup.problem.is_large:
            return math.inf
        if self.needs_whole_budget:
            return math.inf if settings.budget.may_end_early else self.run_s
        return self.seconds

    @property
    def is_short(self) -> bool:
        """Whether a repetition takes little time."""
        return self.repetition_s <= SHORT_S

    def repeat(self, update: Callable[[int], None]) -> RelativeTime:
        """Train on these samples again, and return their timing. `update` receives the samples so far."""
        setup = self.setup
        program = make_program(setup, probes=True)
        end = math.ceil(round(self.samples, 6))  # a rounding error must not add a sample
        budget = program.budget_samples
        # Snapshots are possible every `stride` samples: after a step, a chunk of a kernel, or a federated round.
        rounds = setup.preflight.rounds
        stride = setup.stride if rounds is None else math.ceil(rounds.report_samples * rounds.reports)
        if not self.needs_whole_budget:  # train a little beyond `end`, so that no worker's batch is cut short before it
            budget = min(budget, end + (setup.num_workers + 1) * stride)
        # Take snapshots around the end of the span, and interpolate its time between them.
        milestones = sorted({point for point in (max(stride, end - stride), end, budget) if point <= budget})
        program = replace(program, budget_samples=budget, milestones=milestones, evaluates_on_workers=False)
        program = replace(program, ending=None, round_limit=None)  # only `budget` ends the repetition
        if setup.machine.joins_world:  # rank 0 trains in this process, and other workers build their own objects
            setup.problem._renew_users_objects()
        execution = setup.machine.execute(program, _TimesOnly(lambda samples: update(min(samples, end))))
        if execution.failure is not None:
            raise execution.failure
        snapshots = [snapshot for snapshot in execution.observations if not snapshot.is_probe]
        stamps = list(map(stamp_point, group_by_point(snapshots, setup.num_workers)))  # each point's counts and times
        samples = [0, *(stamp.samples + stamp.in_flight for stamp in stamps)]  # in flight: done, but not yet counted
        seconds = float(np.interp(self.samples, samples, [0.0, *(stamp.time_s for stamp in stamps)]))
        return RelativeTime(
            (seconds + self.exchange_s) / self.seconds, execution.metrics.get("perf/disturbed_frac", 0.0)
        )
