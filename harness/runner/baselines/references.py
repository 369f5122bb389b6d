"""The two runs that a run is compared with while its command runs."""

from dataclasses import dataclass

from harness.records.baselines import Reference
from harness.records.metrics import Summary
from harness.records.outcome import Outcome
from harness.records.speedup import compute_speedups
from harness.runner.evaluation.missed_target import advise_on_baseline
from harness.target import Target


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

    @property
    def by_role(self) -> dict[str, Reference]:
        """The baselines other than the run itself. The sequential one comes last, to be timed nearest to the run."""
        by_role = {"alone": self.alone, "baseline": self.baseline}
        return {role: reference for role, reference in by_role.items() if reference}

    def list_trained(self) -> list[tuple[str, Reference]]:
        """Return the baselines that have rows, with their roles."""
        return [(role, reference) for role, reference in self.by_role.items() if reference.rows]

    def compare(self, outcome: Outcome, target_loss: Target | float | None) -> Summary:
        """Return the known speedups and statistical efficiency against both baselines, at the run's target."""
        run = Reference.from_outcome(outcome)
        entries = compute_speedups(run, self.baseline, self.alone, target_loss)
        if self.baseline and self.baseline.extent == "full" and run.summary.get("target/reached"):
            baseline = self.baseline.retarget(target_loss)
            if not baseline.summary["target/reached"]:
                target = Target.of(baseline.summary)
                entries["speedup/advice"] = advise_on_baseline(baseline.rows, target, self.is_tuned)
        return entries
