"""Step 3 of a run: gets its baselines, and compares the run with them once it has ended."""

from collections.abc import Callable
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from pathlib import Path

from harness.errors import TwinclockError, Unexpected
from harness.records.index import RunIndex
from harness.records.metrics import Summary
from harness.records.noise import TIMING_MARGIN
from harness.records.outcome import Outcome
from harness.records.record import Status
from harness.runner.baselines.kept import KeptBaselines
from harness.runner.baselines.references import References
from harness.runner.baselines.retiming import Retiming, compare_slices
from harness.runner.baselines.search import confirm_references, find_references
from harness.runner.baselines.setups import FOUND, make_sequential_baseline, match_run_length
from harness.runner.baselines.slices import Slices, make_slices
from harness.runner.baselines.tuned import tune_baseline_once
from harness.runner.program.timed_as import why_untimed
from harness.runner.setup import Setup
from harness.target import BLEW_UP
from harness.terminal.progress import Progress
from harness.terminal.speedup import AGE

Keep = Callable[[Outcome, Status], None]


@dataclass
class Baselines:
    """The baselines of one run.

    Args:
        tuned: the sequential run of `baseline=tuned`.
        references: the baselines' results; None as long as there are none.
        slices: measure the machine's speed during the run; None if it needs or can have none.
    """

    setup: Setup
    index: RunIndex
    progress: Progress
    kept: KeptBaselines
    tuned: Setup | None
    references: References | None = None
    slices: Slices | None = None

    @property
    def are_timed_now(self) -> bool:
        """Whether the baselines get the present speed. Named ones keep their times, as do those of a resumed run."""
        is_found = self.setup.settings.baseline in (*FOUND, "tuned") and self.setup.algorithm.compared_with != "nothing"
        return is_found and self.setup.hardware.clock_kind == "wall" and not self.kept.is_resumed

    def estimate_factor(self) -> float | None:
        """Return the factor of the baseline's recorded times during the run; None until there are enough slices."""
        baseline = self.references.baseline if self.references else None
        if self.slices is None or baseline is None or not baseline.rows:
            return 1.0
        slowdown = compare_slices(self.slices.summarize({}), baseline)
        return slowdown.factor if slowdown else None

    def compare(self, outcome: Outcome, keep: Keep) -> Outcome:
        """Return the outcome with its speedups, unless it blew up. The run's results outlast any failure in here.

        Args:
            keep: writes the results so far. The run is "running" while its baselines may still have to be trained,
                since a resume then makes up for them. It is "finished" before its timings are repeated.
        """
        if outcome.failure is not None:
            return outcome
        if BLEW_UP in outcome.summary:
            self.references = None
            return outcome
        may_end_early = self.setup.settings.budget.may_end_early
        setup = match_run_length(self.setup, outcome) if may_end_early else self.setup
        try:
            found = self.references
            if may_end_early or found is not None:
                keep(outcome, "running")
            if may_end_early:
                found = find_references(setup, self.index, self.progress, self.tuned, self.kept, outcome)
            self.references = confirm_references(found, outcome, setup, self.index, self.progress, self.kept)
        except (TwinclockError, KeyboardInterrupt) as failure:
            return replace(outcome, failure=failure)
        except Exception as error:
            return replace(outcome, failure=Unexpected.of(error))
        if self.references is not None:
            self.references = replace(self.references, is_tuned=self.tuned is not None)
            outcome = self._add_timings(outcome, setup, keep)
            outcome.summary.update(self._describe_age(outcome.summary))
            outcome.summary.update(self.references.compare(outcome, setup.settings.target))
        return outcome

    def _add_timings(self, outcome: Outcome, setup: Setup, keep: Keep) -> Outcome:
        """Return the outcome with the present speed of its baseline. The run with one worker gets its own."""
        references = self.references
        if references is None or not self.are_timed_now or outcome.was_told_to_stop:
            return outcome
        summary = outcome.summary
        try:
            speedups = references.compare(outcome, setup.settings.target)
            keep(replace(outcome, summary=summary | speedups | self._describe_age(summary)), "finished")
            sequential = self.tuned or make_sequential_baseline(setup)
            retiming = Retiming(setup, summary, sequential, self.slices, self.progress)
            if references.baseline and references.baseline.rows:
                summary.update(retiming.time_baseline(references.baseline))
            alone = references.alone
            # The run with one worker of a search is its baseline, which has its speed already.
            if alone and alone.rows and alone.summary["run/id"] != summary.get("speedup/baseline_id"):
                alone, margin = retiming.time_alone(alone)
                self.references = replace(references, alone=alone)
                summary.update(margin)
            if self.slices is not None:
                summary.update(self.slices.summarize(summary))
        except KeyboardInterrupt:
            return replace(outcome, was_told_to_stop=True)
        except Exception as error:
            self.progress.say(f"note: the speedup rests on one timing, since a repetition failed: {error}")
        return outcome

    def _describe_age(self, summary: Summary) -> Summary:
        """Return the summary entry of a real baseline's age, if it has kept its recorded times."""
        baseline = self.references.baseline if self.references else None
        was_repeated = "speedup/timings" in summary and summary.get("speedup/timed_once") != "baseline"
        if baseline is None or baseline.summary.get("time/clock") != "wall" or was_repeated or TIMING_MARGIN in summary:
            return {}
        for entry in self.index.entries():
            if entry.id == baseline.summary["run/id"]:
                age = datetime.now(UTC) - datetime.fromisoformat(entry.created)
                return {AGE: max(0.0, age.total_seconds())}
        return {}


def find_baselines(setup: Setup, progress: Progress, folder: Path | None) -> Baselines:
    """Find or train the baselines of a run. If the run may end early, they wait until its length is known.

    Args:
        folder: the run's folder, in which a run with checkpoints keeps its baselines; None if it writes no files.

    Raises:
        TwinclockError: if a named or tuned baseline cannot be had, or if the run cannot be timed and so needs none.
    """
    if refusal := why_untimed(setup):
        raise refusal
    index = RunIndex(Path(setup.settings.runs_dir))
    kept = KeptBaselines(setup, folder if setup.settings.checkpoint.is_on else None)
    tuned = tune_baseline_once(setup, index, progress, kept) if setup.settings.baseline == "tuned" else None
    baselines = Baselines(setup, index, progress, kept, tuned)
    if not setup.settings.budget.may_end_early:
        baselines.references = find_references(setup, index, progress, tuned, kept)
    references = baselines.references
    has_other_runs = references is None or references.baseline or references.alone
    if baselines.are_timed_now and has_other_runs:
        baselines.slices = make_slices(tuned or make_sequential_baseline(setup), progress)
    return baselines
