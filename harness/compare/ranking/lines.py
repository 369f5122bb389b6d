"""The results of one cell: its time, its speedups, and the reasons to doubt them."""

import math
from collections.abc import Mapping
from dataclasses import dataclass
from functools import cached_property, partial
from statistics import fmean

from harness.compare.grouping.cells import Cell
from harness.compare.grouping.quantities import QUANTITIES, quantity, shares, value
from harness.compare.grouping.statistics import Interval, Reach
from harness.compare.reading.run import Run
from harness.target import DECIDED, EARLIER_RULE, NOISE, ROUGH, is_rough
from harness.terminal.doubts import describe_doubt

TARGET = "target/time_s"
EPOCH = "perf/time_per_epoch_s"
STEP = "predicted/step_s"
SCRIPT_STEP, RUN = "perf/step_s", "time/run_s"  # the ranked time of scripts with and without optimizer steps
RANKED_BY = {TARGET: "time to target", EPOCH: "time per epoch", STEP: "time per step", "": "time"}
RANKED_BY |= {SCRIPT_STEP: "time per step", RUN: "run time"}
SPEEDUPS = {  # the first speedup is the product of the other two
    "time_to_target": "speedup/time_to_target",
    "throughput": "speedup/throughput",
    "statistical_efficiency": "stat/efficiency_ratio",
}
COMMON = {  # the same for runs without a speedup to the target, at the best value that run and baseline both reach
    "time_to_target": "speedup/time_to_common_value",
    "statistical_efficiency": "stat/efficiency_at_common_value",
}
COMMON_VALUE = "target/common_value"


@dataclass(frozen=True)
class Line:
    """The results of a cell.

    Args:
        key: the key of `summary.json` with the time by which the table is ranked.
        rank: 1 for the fastest cell on the same clock.
        work: the work that the cell does in the ranked time, in the table's `unit`; 1 if the table has no unit.
    """

    cell: Cell
    key: str
    rank: int = 0
    work: float = 1.0

    @cached_property
    def time(self) -> Interval | None:
        """The time by which the cell is ranked, averaged over the runs that have it; None if no run has it."""
        return quantity(self.cell, partial(_exactly, key=self.key))

    @property
    def rate(self) -> float | None:
        """The work per second; None without a time."""
        return self.work / self.time.value if self.time and self.time.value else None

    @property
    def is_rough(self) -> bool:
        """Whether a time to the target lies between evaluations that are far apart."""
        return self.key == TARGET and any(is_rough(run.summary) for run in self.cell.runs)

    @property
    def has_rough_speedup(self) -> bool:
        """Whether the cell has a speedup to the target, and its own time or its baseline's time is rough."""
        compared = (run.baseline for run in self.cell.runs if "speedup/time_to_target" in run.summary)
        is_baseline_rough = any(baseline and is_rough(baseline.summary) for baseline in compared)
        return "time_to_target" in self.speedups and (self.is_rough or is_baseline_rough)

    @property
    def has_earlier_rule(self) -> bool:
        """Whether a time to the target is the one that an earlier release recorded, by its own rule."""
        return self.key == TARGET and any(self.cell.values("target/earlier_rule"))

    @property
    def has_ended_too_soon(self) -> bool:
        """Whether a run or its baseline has a time by an earlier rule, or a noisy crossing that is not decided."""
        if self.key != TARGET:
            return False
        for run in self.cell.runs:
            for summary in (run.summary, run.baseline.summary if run.baseline else {}):
                if summary.get(EARLIER_RULE) or (summary.get(DECIDED) is False and summary.get(NOISE)):
                    return True
        return False

    @cached_property
    def doubt(self) -> str:
        """Why the speedup of one of the runs cannot be believed, and what to do; "" if all can be believed."""
        if self.key not in (TARGET, EPOCH) or not self.speedups:
            return ""
        return next(filter(None, (describe_doubt(run.summary) for run in self.cell.runs)), "")

    @property
    def uncertainty(self) -> float:
        """The largest `target/uncertainty_frac` of the runs: the spacing of their evaluations, and their noise."""
        return max(self.cell.values("target/uncertainty_frac"), default=0.0)

    @cached_property
    def missed_s(self) -> float | None:
        """The duration in seconds of the shortest run that missed its target; None if no run missed it."""
        return min((run.summary.get("time/run_s", 0.0) for run in self._missed), default=None)

    @property
    def missed_loss(self) -> float | None:
        """The mean final value of the target's metric, of the runs that missed or lost the target; else None."""
        runs = [*self._missed, *self.lost]
        losses = [run.summary[run.target.metric] for run in runs if run.target.metric in run.summary]
        return fmean(losses) if losses else None

    @property
    def lost(self) -> list[Run]:
        """The runs that reached the target and did not hold it."""
        return [run for run in self.cell.runs if self.key == TARGET and run.has_lost_target]

    @property
    def failed_share(self) -> float:
        """The fraction of the runs that missed or lost the target."""
        return (len(self._missed) + len(self.lost)) / len(self.cell.runs)

    @property
    def _missed(self) -> list[Run]:
        return [run for run in self.cell.runs if self.key not in run.summary and not run.has_lost_target]

    @property
    def reached(self) -> str:
        """How many runs reached the target, such as "2 of 3 seeds"; "" if all or none did."""
        found = len(self.cell.values(self.key))
        runs = len(self.cell.runs)
        what = "seeds" if len({run.seed for run in self.cell.runs}) == runs else "runs"
        return f"{found} of {runs} {what}" if 0 < found < runs else ""

    @property
    def reach(self) -> Reach:
        """The time to the target if every run reached and held it; otherwise how long a run trained in vain."""
        if not self.failed_share and self.time is not None:
            return Reach(self.time.value, reached=True)
        lengths_s = (run.summary.get("time/run_s", 0.0) for run in (*self._missed, *self.lost))
        return Reach(min(lengths_s, default=0.0), reached=False)

    @cached_property
    def speedups(self) -> Mapping[str, Interval]:
        """Speedups against the sequential baseline, by the names in `SPEEDUPS`.

        They are geometric means over the runs that reached the target together with their baseline, so that the first
        is the product of the others. Without such a run, only the throughput of whole runs is known. A cell that blew
        up has none.
        """
        if self.cell.has_blown_up:
            return {}
        reached = [run for run in self.cell.runs if all(key in run.summary for key in SPEEDUPS.values())]
        found = {
            name: quantity(Cell(reached or self.cell.runs), partial(value, key=key)) for name, key in SPEEDUPS.items()
        }
        known = {name: each for name, each in found.items() if each is not None}
        if reached:
            whole, throughput, statistical = (known[name].value for name in SPEEDUPS)
            assert math.isclose(whole, throughput * statistical, rel_tol=1e-9), known
        return known

    @cached_property
    def common_speedups(self) -> Mapping[str, Interval]:
        """Speedup and statistical efficiency at the common value, by the names in `COMMON`.

        They are geometric means over the runs that have them, and absent if the cell has a speedup to the target.
        """
        if "time_to_target" in self.speedups or self.cell.has_blown_up:
            return {}
        found = {name: quantity(self.cell, partial(value, key=key)) for name, key in COMMON.items()}
        known = {name: each for name, each in found.items() if each is not None}
        return known if len(known) == len(COMMON) else {}

    @property
    def has_rough_common_value(self) -> bool:
        """Whether `common_speedups` are taken between evaluations that are far apart."""
        return bool(self.common_speedups) and max(self.cell.values("target/common_uncertainty_frac"), default=0) > ROUGH

    @property
    def common_value(self) -> float | None:
        """The value of the target's metric at which `common_speedups` are taken, as the mean over runs; else None."""
        values = self.cell.values(COMMON_VALUE)
        return fmean(values) if values and self.common_speedups else None

    @cached_property
    def shares(self) -> Mapping[str, float]:
        """The fractions of workers x run time by activity, which sum to 1; empty for a primitive."""
        return {} if self.is_primitive else shares(self.cell)

    @property
    def is_primitive(self) -> bool:
        """Whether the line times a single communication primitive, so that the metrics of a whole run do not apply."""
        return self.key.startswith("primitives/")

    def quantity(self, name: str) -> Interval | None:
        """Return one of `QUANTITIES`, averaged over the runs that have it; None if none has it, or for a primitive."""
        if self.is_primitive:
            return None
        return next((found for each in QUANTITIES[name] if (found := quantity(self.cell, each))), None)


def _exactly(summary: Mapping, key: str) -> float | None:
    return summary.get(key)
