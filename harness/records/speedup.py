"""The speedup of a run over its baseline. The run's summary, the tables, the report and W&B all take it from here."""

from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Protocol

from harness.errors import UserError
from harness.records.baselines import Reference
from harness.records.metrics import Summary, compare_at_common_value, compare_at_target, time_to_best
from harness.records.speedup_curves import Point, derive_curves
from harness.records.time_scale import find_median_factor
from harness.target import Target

ROLES = {"baseline": "the sequential baseline", "alone": "the run with one worker"}  # the names of a run's baselines
_UNKNOWN = {  # what cannot be computed, by the baseline's role and extent
    ("baseline", "none"): "no speedup and no statistical efficiency are known",
    ("baseline", "partial"): "the statistical efficiency and the speedup to the target are not known",
    ("alone", "none"): "the throughput against it is not known",
}


class Trained(Protocol):
    """A run that has a summary and a curve, such as a stored run or one that has just ended."""

    @property
    def summary(self) -> Mapping[str, Any]:
        """The run's summary."""

    @property
    def evaluations(self) -> Sequence[Mapping[str, Any]]:
        """The run's rows and probes, in the order of their samples."""


@dataclass(frozen=True)
class Speedup:
    """The speedup as a pure function of a run and its baseline. It has two methods, so that a table needs no history.

    Both runs have the same target, and their times are already scaled to the median timing (`time_scale.py`).
    """

    run: Trained
    baseline: Trained

    def summarize(self) -> Summary:
        """Return the speedup and the efficiency with intervals. If a run missed the target, use a value both reach.

        Raises:
            UserError: if the runs had different targets.
        """
        entries = compare_at_target(self.run.summary, self.baseline.summary)
        if entries.get("speedup/throughput_over") == "run":
            target = Target.of(self.run.summary)
            with suppress(UserError):  # a history may be damaged
                entries |= compare_at_common_value(self.run.evaluations, self.baseline.evaluations, target)
        return entries

    def list_points(self) -> list[Point]:
        """Return the speedup and the efficiency at each value reached; during a run, only points that are final.

        Raises:
            UserError: if a history cannot be read.
        """
        has_ended = self.run.summary.get("run/status") != "running"
        return derive_curves(self.run.evaluations, self.baseline.evaluations, Target.of(self.run.summary), has_ended)


def compute_speedups(
    run: Reference, baseline: Reference | None, alone: Reference | None, target: Target | float | None
) -> Summary:
    """Return the summary entries that compare a run with its baselines. A baseline of None is the run itself.

    Args:
        run: the run as its files have it. It counts with the median of the timings in its summary.
        baseline: the sequential run.
        alone: the same algorithm on one worker, of which only the throughput is compared, as `speedup/self`.
    """
    run = run.apply_timings([find_median_factor(run.summary)])
    baseline = baseline or run
    alone = alone or run
    if baseline.extent == "full":
        entries = Speedup(run, baseline.retarget(target)).summarize()
        if "search/trials" in run.summary:  # the run is a hyperparameter search
            entries |= time_to_best(run.rows, baseline.rows)
    else:
        entries = _compare_throughput(run, baseline)
    if alone.extent == "full" and "target/value" in alone.summary:
        self_speedup = compare_at_target(run.summary, alone.retarget(target).summary)
    else:
        self_speedup = _compare_throughput(run, alone)
    if "speedup/throughput" in self_speedup:
        entries["speedup/self"] = self_speedup["speedup/throughput"]
        entries["speedup/self_over"] = self_speedup["speedup/throughput_over"]
    return entries | _describe_limit(baseline, "baseline", "baseline") | _describe_limit(alone, "alone", "self")


def _compare_throughput(run: Reference, other: Reference) -> Summary:
    if other.extent == "none":
        return {}
    return compare_at_target(run.retarget(None).summary, other.retarget(None).summary)  # without a target


def _describe_limit(reference: Reference, role: str, name: str) -> Summary:
    """Return the entries `speedup/NAME_*` on a baseline that was shortened or left out, and on what is unknown."""
    if not reference.limit:
        return {}
    sentence = f"{ROLES[role]} {reference.limit}"
    if (role, reference.extent) in _UNKNOWN:
        sentence += f"; {_UNKNOWN[role, reference.extent]}"
    return {f"speedup/{name}_extent": reference.extent, f"speedup/{name}_limit": sentence}
