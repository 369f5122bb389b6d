"""The results of one cell: its time, its speedups, and the reasons to doubt them."""

import math
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property, partial
from statistics import fmean

from harness.compare.grouping.cells import Cell
from harness.compare.grouping.quantities import QUANTITIES, quantity, shares, value
from harness.compare.grouping.statistics import Interval, Reach, widen_for_shared_baselines, widen_interval
from harness.compare.reading.run import ComparedRun
from harness.target import LOSS, ROUGH, has_ended_too_soon, is_rough
from harness.terminal.caveats import NO_EXCHANGE, Caveat, list_caveats

TARGET = "target/time_s"  # the ranked time of runs with a target; these five are keys of `summary.json`
EPOCH = "perf/time_per_epoch_s"  # the ranked time of runs without a target
STEP = "predicted/step_s"  # the ranked time of predictions
SCRIPT_STEP = "perf/step_s"  # the ranked time of scripts with optimizer steps
RUN = "time/run_s"  # the ranked time of scripts without optimizer steps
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
class RankedLine:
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
        return quantity(self.cell, partial(_get_number, key=self.key))

    @property
    def rate(self) -> float | None:
        """The work per second; None without a time."""
        if self.time is None or not self.time.value:
            return None
        return self.work / self.time.value

    @property
    def is_rough(self) -> bool:
        """Whether a time to the target lies between evaluations that are far apart."""
        return self.key == TARGET and any(is_rough(run.summary) for run in self.cell.runs)

    @property
    def has_rough_speedup(self) -> bool:
        """Whether the cell has a speedup to the target, and `is_rough` holds for its own time or its baseline's."""
        if "time_to_target" not in self.speedups:
            return False
        for run in self.cell.runs:
            if "speedup/time_to_target" in run.summary and run.baseline and is_rough(run.baseline.summary):
                return True
        return self.is_rough

    @property
    def has_earlier_rule(self) -> bool:
        """Whether an earlier release has recorded a time to the target, by another rule for reaching the target."""
        return self.key == TARGET and any(self.cell.values("target/earlier_rule"))

    @property
    def has_ended_too_soon(self) -> bool:
        """Whether a run ended so soon after reaching the target that its noisy curve leaves the time in doubt.

        A time that was recorded by an earlier rule (`has_earlier_rule`) counts as such too.
        """
        return self.key == TARGET and any(has_ended_too_soon(run.summary) for run in self.cell.runs)

    @property
    def has_baseline_ended_too_soon(self) -> bool:
        """Whether a baseline of the speedup to the target ended too soon. That does not affect the cell's time."""
        for run in self.cell.runs:
            if "speedup/time_to_target" in run.summary and run.baseline and has_ended_too_soon(run.baseline.summary):
                return True
        return False

    @cached_property
    def caveats(self) -> list[Caveat]:
        """The different caveats of the runs."""
        caveats = []
        for run in self.cell.runs:
            caveats += list_caveats(run.summary)
        return list(dict.fromkeys(caveats))

    @property
    def is_invalid(self) -> bool:
        """Whether the time of a run means nothing, so that the cell wins nothing."""
        return any(caveat.traits.is_invalid for caveat in self.caveats)

    @property
    def has_never_averaged(self) -> bool:
        """Whether a run is invalid because it ended before its workers had averaged once."""
        return any(caveat.kind == NO_EXCHANGE for caveat in self.caveats)

    def mark(self, number: str) -> str:
        """Return the signs, such as "!", of the caveats that affect one kind of result, such as "speedup"."""
        return "".join(sorted({caveat.traits.mark for caveat in self.caveats if number in caveat.traits.affects}))

    @property
    def uncertainty(self) -> float:
        """The largest `target/uncertainty_frac` of the runs: the spacing of their evaluations, and their noise."""
        return max(self.cell.values("target/uncertainty_frac"), default=0.0)

    @cached_property
    def missed_s(self) -> float | None:
        """The duration in seconds of the shortest run that missed its target; None if no run missed it."""
        return min(_list_lengths_s(self._missed), default=None)

    @property
    def missed_loss(self) -> float | None:
        """The mean final value of the target's metric, of the runs that missed or lost the target; else None."""
        losses = []
        for run in self._missed + self.lost:
            if run.target.metric in run.summary:
                losses.append(run.summary[run.target.metric])
        return fmean(losses) if losses else None

    @property
    def had_no_target(self) -> bool:
        """Whether the runs have trained without a target, even if their table has chosen one."""
        return self.key == EPOCH or self.cell.first_run.has_chosen_target

    @property
    def final_loss(self) -> float | None:
        """The mean final training loss of runs without a target; None for other runs, or if one has no loss."""
        losses = self.cell.values(LOSS)
        if not self.had_no_target or len(losses) < len(self.cell.runs):
            return None
        return fmean(losses)

    @property
    def lost(self) -> list[ComparedRun]:
        """The runs that reached the target and did not hold it."""
        if self.key != TARGET:
            return []
        return [run for run in self.cell.runs if run.has_lost_target]

    @property
    def failed_share(self) -> float:
        """The fraction of the runs that missed or lost the target."""
        return (len(self._missed) + len(self.lost)) / len(self.cell.runs)

    @property
    def _missed(self) -> list[ComparedRun]:
        return [run for run in self.cell.runs if self.key not in run.summary and not run.has_lost_target]

    @property
    def reached(self) -> str:
        """How many runs reached the target, such as "2 of 3 seeds"; "" if all or none did."""
        num_reached = len(self.cell.values(self.key))
        num_runs = len(self.cell.runs)
        if num_reached in (0, num_runs):
            return ""
        seeds = {run.seed for run in self.cell.runs}
        noun = "seeds" if len(seeds) == num_runs else "runs"
        return f"{num_reached} of {num_runs} {noun}"

    @property
    def reach(self) -> Reach:
        """The time to the target if every run reached and held it; otherwise how long a run trained in vain."""
        if not self.failed_share and self.time is not None and not self.is_invalid:
            return Reach(self.time.value, reached=True)
        lengths_s = _list_lengths_s(self._missed + self.lost)
        return Reach(min(lengths_s, default=0.0), reached=False)

    @cached_property
    def speedups(self) -> Mapping[str, Interval]:
        """Speedups against the sequential baseline, by the names in `SPEEDUPS`.

        They are geometric means over the runs that reached the target together with their baseline, so that the first
        is the product of the others. Without such a run, only the throughput of whole runs is known. A cell that blew
        up has none. For a single seed, the intervals include those that its runs have recorded (`records/noise.py`).
        """
        if self.cell.has_blown_up:
            return {}
        reached = [run for run in self.cell.runs if all(key in run.summary for key in SPEEDUPS.values())]
        speedups = _average_speedups(Cell(reached or self.cell.runs), SPEEDUPS)
        if reached:
            product = speedups["throughput"].value * speedups["statistical_efficiency"].value
            assert math.isclose(speedups["time_to_target"].value, product, rel_tol=1e-9), speedups
        return speedups

    @cached_property
    def common_speedups(self) -> Mapping[str, Interval]:
        """Speedup and statistical efficiency at the common value, by the names in `COMMON`.

        They are geometric means over the runs that have them, and absent if the cell has a speedup to the target.
        """
        return {} if "time_to_target" in self.speedups else self.average_common_speedups()

    def average_common_speedups(self) -> Mapping[str, Interval]:
        """Return the speedups at the common value, even if the cell also has one to the target."""
        if self.cell.has_blown_up:
            return {}
        speedups = _average_speedups(self.cell, COMMON)
        return speedups if len(speedups) == len(COMMON) else {}

    @property
    def has_rough_common_value(self) -> bool:
        """Whether `common_speedups` are taken between evaluations that are far apart."""
        return bool(self.common_speedups) and max(self.cell.values("target/common_uncertainty_frac"), default=0) > ROUGH

    @property
    def common_value(self) -> float | None:
        """The value of the target's metric at which `common_speedups` are taken, as the mean over runs; else None."""
        values = self.cell.values(COMMON_VALUE)
        if not values or not self.common_speedups:
            return None
        return fmean(values)

    @cached_property
    def shares(self) -> Mapping[str, float]:
        """The fractions of workers x run time by activity, which sum to 1; empty for a primitive."""
        if self.is_primitive:
            return {}
        return shares(self.cell)

    @property
    def is_primitive(self) -> bool:
        """Whether the line times a single communication primitive, so that the metrics of a whole run do not apply."""
        return self.key.startswith("primitives/")

    def quantity(self, name: str) -> Interval | None:
        """Return one of `QUANTITIES`, averaged over the runs that have it; None if none has it, or for a primitive."""
        if self.is_primitive:
            return None
        for measure in QUANTITIES[name]:
            mean = quantity(self.cell, measure)
            if mean is not None:
                return mean
        return None


def _get_number(summary: Mapping, key: str) -> float | None:
    """Return a number from the summary. Unlike `value`, this keeps a 0."""
    return summary.get(key)


def _list_lengths_s(runs: Sequence[ComparedRun]) -> list[float]:
    return [run.summary.get("time/run_s", 0.0) for run in runs]


def _average_speedups(cell: Cell, keys: Mapping[str, str]) -> dict[str, Interval]:
    """Return the geometric means of keys of `summary.json` by the keys' names, without those that no run has."""
    speedups = {}
    for name, key in keys.items():
        speedup = quantity(cell, partial(value, key=key))
        if speedup is None:
            continue
        # Runs of one seed do not show how much seeds differ. So widen the interval by the noise that each has recorded.
        margins = []  # how far each run's recorded interval reaches above its value, as a fraction
        for run in cell.runs:
            if f"{key}_high" in run.summary:
                margins.append(run.summary[f"{key}_high"] / run.summary[key] - 1)
        if cell.has_one_seed and any(margins):
            speedup = widen_interval(speedup, fmean(margins))
        partners = {run.repetition: run.baseline.repetition for run in cell.runs if run.baseline and key in run.summary}
        speedups[name] = widen_for_shared_baselines(speedup, list(Counter(partners.values()).values()))
    return speedups
