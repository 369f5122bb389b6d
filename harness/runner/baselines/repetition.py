"""Times a short real run again.

A repetition trains only up to the samples over which the throughput counts. It evaluates and records nothing, so the
statistical efficiency stays. A user's algorithm repeats its whole budget.
"""

import math
from contextlib import closing
from dataclasses import dataclass, replace

import numpy as np
import torch
from typing_extensions import override

from hardware.real.machine import RealMachine
from harness.core.contract.monitor import Interlude, Monitor
from harness.core.contract.observation import Observation
from harness.records.metrics import Summary
from harness.runner.evaluation.snapshots import group_by_point, stamp_point
from harness.runner.program.making import make_program
from harness.runner.setup import Setup

SHORT_S = 2.0  # a run that trains for longer is not repeated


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
class Span:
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
    def of(cls, setup: Setup, summary: Summary, over: str) -> "Span":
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

    def measure_slowdown(self, cpu: int | None = None, interlude: Interlude | None = None) -> float:
        """Train on these samples again, and return the new time divided by the recorded one.

        Args:
            cpu: the hardware thread for a run of one rank with one thread; None for an idle one.
            interlude: the slices that measure the machine's speed meanwhile.
        """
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
        machine = setup.machine
        if isinstance(machine, RealMachine) and machine.workers_offered * machine.intra_op_threads == 1:
            machine = machine.pin_to(cpu)
        monitor = _TimesOnly(lambda samples: None)
        monitor.interlude = interlude or Interlude()
        with closing(monitor.interlude):
            execution = machine.execute(program, monitor)
            if execution.failure is not None:
                raise execution.failure
            monitor.interlude.finish()
        snapshots = [each for each in execution.observations if not each.is_probe]
        stamps = [*map(stamp_point, group_by_point(snapshots, setup.num_workers))]
        samples = [0, *(each.samples + each.in_flight for each in stamps)]
        seconds = float(np.interp(self.samples, samples, [0.0, *(each.time_s for each in stamps)]))
        return (seconds + self.exchange_s) / self.seconds
