"""The runs that a run is compared with, and the speedups that they support."""

from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from statistics import median

from harness.environment.hidden import scrubbed
from harness.records.metrics import Row, Summary, compare_at_target, retarget, time_to_best
from harness.records.outcome import Outcome
from harness.records.speedup import Speedup
from harness.records.time_scale import find_median_factor, scale_rows, scale_times
from harness.runner.evaluation.missed_target import advise_on_baseline
from harness.runner.setup import Setup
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
        rows: all evaluations of the run, including its probes, which are extra ones that locate the target.
        limit: why the run supports only a comparison of throughput, or none, such as "was left out, since ..."; "" if
            it ran in full.
        factors: the timings of a real run in this command, each divided by the recorded time; empty if there are none.
        setup: the setup with which to time the run again; None for `baseline=<run id>`, or one kept for a resume.
    """

    rows: Sequence[Row]
    summary: Summary
    is_reused: bool = False
    limit: str = ""
    factors: Sequence[float] = ()
    setup: Setup | None = field(default=None, repr=False, compare=False)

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
        if not self.rows:
            return "none"
        return "partial" if self.limit else "full"

    @property
    def evaluations(self) -> Sequence[Row]:
        """The rows, under the name that `Speedup` uses."""
        return self.rows

    @property
    def factor(self) -> float:
        """The median of the command's timings, divided by the recorded time."""
        return median(self.factors or [1.0])

    def scale_to_median(self) -> "Reference":
        """Return this run with all its times multiplied by `factor`, so that they match its median timing."""
        return replace(self, rows=scale_rows(self.rows, self.factor), summary=scale_times(self.summary, self.factor))

    def retarget(self, target: Target | float | None) -> "Reference":
        """Return the run with its results at another target."""
        return replace(self, summary=retarget(self.summary, self.rows, target))

    def extrapolate_throughput(self, samples: float) -> "Reference":
        """Return a shortened run with the throughput that it would have had over `samples` samples.

        The first steps are slow, so the missing samples get the rate of the last interval, if there are at least two.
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
        return not any(reference and reference.limit for reference in (self.baseline, self.alone))

    def list_trained(self) -> list[tuple[str, Reference]]:
        """Return the baselines that have rows, with their roles. The sequential one comes last, nearest to the run."""
        by_role = {"alone": self.alone, "baseline": self.baseline}
        return [(role, reference) for role, reference in by_role.items() if reference and reference.rows]

    def compare(self, outcome: Outcome, target_loss: Target | float | None) -> Summary:
        """Return the known speedups and statistical efficiency against both baselines, at the run's target."""
        run = replace(Reference.of(outcome), factors=[find_median_factor(outcome.summary)]).scale_to_median()
        baseline = self.baseline.scale_to_median() if self.baseline else run  # None stands for the run itself
        if baseline.extent == "full":
            baseline = baseline.retarget(target_loss)
            entries = Speedup(run, baseline).summarize()
            if "search/trials" in run.summary:  # the run is a hyperparameter search
                entries |= time_to_best(run.rows, baseline.rows)
            if run.summary.get("target/reached") and not baseline.summary["target/reached"]:
                target = Target.of(baseline.summary)
                entries["speedup/advice"] = advise_on_baseline(baseline.rows, target, self.is_tuned)
        else:
            entries = _compare_throughput(run, baseline)
        # Of the comparison with the same algorithm on one worker, only the throughput is kept, as `speedup/self`.
        alone = self.alone.scale_to_median() if self.alone else run
        if alone.extent == "full" and "target/value" in alone.summary:
            self_speedup = compare_at_target(run.summary, alone.retarget(target_loss).summary)
        else:
            self_speedup = _compare_throughput(run, alone)
        if "speedup/throughput" in self_speedup:
            entries["speedup/self"] = self_speedup["speedup/throughput"]
            entries["speedup/self_over"] = self_speedup["speedup/throughput_over"]
        return entries | self._describe_limits()

    def _describe_limits(self) -> Summary:
        """Return the summary entries that say which baselines were shortened or left out, and what is thus unknown."""
        entries: Summary = {}
        for role, key in (("baseline", "speedup/baseline"), ("alone", "speedup/self")):
            reference = getattr(self, role)
            if reference and reference.limit:
                unknown = f"; {_UNKNOWN[role, reference.extent]}" if (role, reference.extent) in _UNKNOWN else ""
                entries[f"{key}_extent"] = reference.extent
                entries[f"{key}_limit"] = f"{ROLES[role]} {reference.limit}{unknown}"
        return entries


def _compare_throughput(run: Reference, other: Reference) -> Summary:
    if other.extent == "none":
        return {}
    return compare_at_target(run.retarget(None).summary, other.retarget(None).summary)  # without a target
