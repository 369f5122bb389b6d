"""Step 3 of a run: gets its baselines, and compares the run with them once it has ended."""

from collections.abc import Callable
from dataclasses import dataclass, replace
from pathlib import Path

from harness.errors import TwinclockError, Unexpected
from harness.records.index import RunIndex
from harness.records.outcome import Outcome
from harness.records.record import Status
from harness.runner.baselines.kept import KeptBaselines
from harness.runner.baselines.references import References
from harness.runner.baselines.retiming import repeat_timings
from harness.runner.baselines.search import confirm_references, find_references
from harness.runner.baselines.setups import match_run_length
from harness.runner.baselines.tuned import tune_baseline_once
from harness.runner.program.timed_as import why_untimed
from harness.runner.setup import Setup
from harness.target import BLEW_UP
from harness.terminal.progress import Progress

Keep = Callable[[Outcome, Status], None]


@dataclass
class Baselines:
    """The baselines of one run.

    Args:
        tuned: the sequential run of `baseline=tuned`.
        references: the baselines' results; None as long as there are none.
    """

    setup: Setup
    index: RunIndex
    progress: Progress
    kept: KeptBaselines
    tuned: Setup | None
    references: References | None = None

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
            outcome = self._add_timings(outcome, setup, self.references, keep)
            outcome.summary.update(self.references.compare(outcome, setup.settings.target))
        return outcome

    def _add_timings(self, outcome: Outcome, setup: Setup, references: References, keep: Keep) -> Outcome:
        """Return the outcome with repeated timings of the run and its sequential baseline."""
        if references.baseline is None:
            return outcome

        def keep_first_timing() -> None:
            speedups = references.compare(outcome, setup.settings.target)
            keep(replace(outcome, summary=outcome.summary | speedups), "finished")

        baseline = references.baseline
        try:
            timings = repeat_timings(setup, outcome.summary, baseline, self.tuned, self.progress, keep_first_timing)
            outcome.summary.update(timings)
        except KeyboardInterrupt:
            return replace(outcome, was_told_to_stop=True)
        except Exception as error:
            self.progress.say(f"note: the speedup rests on one timing, since a repetition failed: {error}")
        return outcome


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
    return baselines
