"""The runs that a run is compared with, and the speedups that they support."""

from collections.abc import Sequence
from dataclasses import dataclass, replace

from harness.environment.hidden import scrubbed
from harness.records.metrics import (
    TIMING_FACTOR,
    Row,
    Summary,
    compare,
    compare_at_common_value,
    retarget,
    time_to_best,
)
from harness.records.outcome import Outcome
from harness.runner.evaluation.missed_target import advise_on_baseline
from harness.target import Target, in_order

# Keyed by the fields of `References`.
ROLES = {"baseline": "the sequential baseline", "alone": "the run with one worker"}
_UNKNOWN = {  # what cannot be computed, by the baseline's role and extent
    ("baseline", "none"): "no speedup and no statistical efficiency are known",
    ("baseline", "partial"): "the statistical efficiency and the speedup to the target are not known",
    ("alone", "none"): "the throughput against it is not known",
}


@dataclass(frozen=True)
class Reference:
    """A run to compare with. Without rows it supports no comparison.

    Args:
        rows: all evaluations of the run, including its probes.
        limit: why the run supports only a comparison of throughput, or none, such as "was left out, since ..."; "" if
            it ran in full.
    """

    rows: Sequence[Row]
    summary: Summary
    is_reused: bool = False
    limit: str = ""

    @classmethod
    def of(cls, outcome: Outcome) -> "Reference":
        """Return the reference for a run that has just ended."""
        return cls(in_order(outcome.rows, outcome.probes), outcome.summary)

    @classmethod
    def left_out(cls, reason: str) -> "Reference":
        """Return an empty reference for a run that was left out."""
        return cls([], {}, limit=f"was left out, since {scrubbed(reason)}")

    @classmethod
    def without_room(cls, reason: str) -> "Reference":
        """Return an empty reference for a run that lacks memory, with a reason such as "does not fit: ..."."""
        return cls([], {}, limit=f"{reason}, so it was left out")

    @property
    def extent(self) -> str:
        """The comparisons that this run supports: "full", "partial" for throughput only, or "none"."""
        return "none" if not self.rows else "partial" if self.limit else "full"

    def extrapolated_to(self, samples: float) -> "Reference":
        """Return the run with the throughput that it would have had over `samples` samples.

        The first steps are slower than the others, so the missing samples get the rate of the run's last interval.
        """
        if len(self.rows) < 3 or not (rate := self.rows[-1].get("perf/samples_per_s")):
            return self
        total_s = self.summary["time/run_s"] + (samples - self.summary["progress/sample"]) / rate
        return replace(self, summary=self.summary | {"perf/samples_per_s": samples / total_s})


@dataclass(frozen=True)
class References:
    """The two runs that one run is compared with.

    Args:
        baseline: the sequential run; None if it is the run itself.
        alone: the same algorithm with one worker; None if it is the run itself. It has no rows if it diverged.
        is_tuned: whether `baseline=tuned` has found the sequential run.
    """

    baseline: Reference | None
    alone: Reference | None
    is_tuned: bool = False

    @property
    def are_whole(self) -> bool:
        """Whether both baselines ran in full: neither was shortened or left out."""
        return not any(each and each.limit for each in (self.baseline, self.alone))

    def compare(self, outcome: Outcome, target_loss: Target | float | None) -> Summary:
        """Return the known speedups and statistical efficiency against both baselines, at the run's target."""
        own = Reference.of(outcome)
        baseline = self.baseline or own
        alone = self.alone or own
        found = _compare_at_target(own, baseline, target_loss)
        itself = (
            _compare_at_target(own, alone, target_loss)
            if "target/value" in alone.summary
            else _compare_throughput(own, alone)
        )
        if "speedup/throughput" in itself:
            found |= {"speedup/self": itself["speedup/throughput"]}
            found |= {"speedup/self_over": itself["speedup/throughput_over"]}
        if baseline.extent == "full" and "search/trials" in own.summary:
            found |= time_to_best(own.rows, baseline.rows)
        if baseline.extent == "full" and "speedup/throughput" in found and "speedup/time_to_target" not in found:
            found |= compare_at_common_value(own.rows, baseline.rows, Target.of(own.summary))
            if "speedup/time_to_common_value" in found:
                found["speedup/time_to_common_value"] *= own.summary.get(TIMING_FACTOR, 1.0)
        if baseline.extent == "full" and self.baseline and own.summary.get("target/reached"):
            at_target = retarget(baseline.summary, baseline.rows, target_loss)
            if not at_target["target/reached"]:
                found["speedup/advice"] = advise_on_baseline(baseline.rows, Target.of(at_target), self.is_tuned)
        return found | self._describe_limits()

    def _describe_limits(self) -> Summary:
        found: Summary = {}
        for role, key in (("baseline", "speedup/baseline"), ("alone", "speedup/self")):
            each = getattr(self, role)
            if each and each.limit:
                unknown = f"; {_UNKNOWN[role, each.extent]}" if (role, each.extent) in _UNKNOWN else ""
                found |= {f"{key}_extent": each.extent, f"{key}_limit": f"{ROLES[role]} {each.limit}{unknown}"}
        return found


def _compare_at_target(own: Reference, other: Reference, target: Target | float | None) -> Summary:
    if other.extent != "full":
        return _compare_throughput(own, other)
    return compare(own.summary, retarget(other.summary, other.rows, target))


def _compare_throughput(own: Reference, other: Reference) -> Summary:
    if other.extent == "none":
        return {}
    return compare(retarget(own.summary, own.rows, None), retarget(other.summary, other.rows, None))
