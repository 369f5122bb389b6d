"""Step 3 of a run: gets its baselines, and compares the run with them once it has ended."""

from collections.abc import Callable
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from harness.errors import TwinclockError, Unexpected
from harness.records.baselines import Reference
from harness.records.index import RunIndex
from harness.records.metrics import RANGE_KEYS, Summary
from harness.records.outcome import Outcome
from harness.records.record import Status
from harness.records.time_scale import AWAITS_BASELINE, COMMAND_ID
from harness.runner.baselines.kept import KeptBaselines
from harness.runner.baselines.references import References
from harness.runner.baselines.retiming import (
    CommandTimings,
    find_short_span,
    summarize_margins,
    summarize_timings,
    time_short_run,
)
from harness.runner.baselines.search import confirm_references, find_references, find_stored_references
from harness.runner.baselines.setups import FOUND, match_run_length
from harness.runner.program.timed_as import why_untimed
from harness.runner.setup import Setup
from harness.settings.invocation import RUN_PART
from harness.target import BLEW_UP
from harness.terminal.progress import Progress

Keep = Callable[[Outcome, Status], None]  # writes a run's results so far, with a status
Tune = Callable[[Setup, RunIndex, Progress, KeptBaselines], Setup | None]
# Placeholders for both baselines while another job on Slurm still trains them.
_UNFINISHED = Reference(rows=[], summary={}, limit="is a job of its own, which has not finished")
_AWAITED = References(baseline=_UNFINISHED, alone=Reference(rows=[], summary={}))


@dataclass
class Baselines:
    """The baselines of one run. `run_config` shows the order in which the methods are called.

    Args:
        kept: stores the baselines in the run's folder, as soon as they are known.
        tuned: the sequential run of `baseline=tuned`.
        timings: times the baselines of a real run; None on a virtual clock, whose times repeat exactly.
        references: the baselines' results; None as long as there are none.
    """

    setup: Setup
    index: RunIndex
    progress: Progress
    kept: KeptBaselines
    tuned: Setup | None
    timings: CommandTimings | None
    references: References | None = None

    def prepare(self) -> None:
        """Find or train the baselines, and time them.

        The baselines of a run that may end early depend on its length, so `train_late` trains them. Here, only those
        that the index has already are timed, and only if the run's folder has not kept a baseline for a resume.
        """
        setup = self.setup
        finds_baseline = setup.settings.baseline in (*FOUND, "tuned")  # the other values are "none" and the id of a run
        if not setup.settings.budget.may_end_early:
            self.references = find_references(setup, self.index, self.progress, self.tuned, self.kept)
            self._time_references(has_run=False)
        elif self.timings and finds_baseline and not self.kept.get("baseline"):
            stored = find_stored_references(match_run_length(setup, None), self.index, self.tuned)
            for role, reference in stored.list_trained():
                self.timings.add_timings(reference, role)

    def train_late(self, outcome: Outcome, keep: Keep) -> Outcome:
        """Train the baselines that had to wait for the run's end, and return the outcome with any failure in that.

        Args:
            keep: writes the results so far. The run stays "running", so that a resume trains the missing baselines.
        """
        if BLEW_UP in outcome.summary and outcome.failure is None:  # such a run has no speedup
            self.references = None
            return outcome
        if outcome.failure is not None or _awaits_job(self.setup):
            return outcome
        try:
            if self.setup.settings.budget.may_end_early or self.references is not None:
                keep(outcome, "running")
            self._find_after(outcome)
        except (TwinclockError, KeyboardInterrupt) as failure:
            return replace(outcome, failure=failure)
        except Exception as error:
            return replace(outcome, failure=Unexpected.of(error))
        return outcome

    def time_again(self, outcome: Outcome, keep: Keep) -> Outcome:
        """Time the baselines that were trained after a real run, and repeat the run if it was short.

        Args:
            keep: writes the results before the repetitions, so that any later kill leaves a finished run.
        """
        if self.timings is None or self.references is None or outcome.failure or outcome.was_told_to_stop:
            return outcome
        try:
            self._time_references(has_run=True)
            keep(self.add_speedups(outcome), "finished")
            self.timings.announce_run(outcome.summary["run/id"])
            if span := find_short_span(self.setup, outcome.summary, self.references.baseline):
                outcome.summary.update(time_short_run(span, self.progress))
        except KeyboardInterrupt:
            return replace(outcome, was_told_to_stop=True)
        return outcome

    def add_speedups(self, outcome: Outcome) -> Outcome:
        """Return the outcome with its speedups, if it has finished and has baselines."""
        if outcome.failure is not None or BLEW_UP in outcome.summary:
            return outcome
        entries: Summary = {}
        if _awaits_job(self.setup):
            entries = _AWAITED.compare(outcome, target_loss=None) | {AWAITS_BASELINE: True}
        elif self.references is not None:
            references = replace(self.references, is_tuned=self.tuned is not None)
            command_id = self.timings.command_id if self.timings else None
            entries = summarize_speedups(outcome, self.setup, references, command_id)
        return replace(outcome, summary=outcome.summary | entries)

    def find_for_other_job(self, outcome: Outcome | None) -> References:
        """Return the timed baselines of a run in another job. Pass its `outcome` if they depend on its length."""
        if outcome is not None:
            self._find_after(outcome)
            self._time_references(has_run=True)
        assert self.references is not None
        return self.references

    def _find_after(self, outcome: Outcome) -> None:
        """Find or train the baselines that need the run's length, and replace those with another initial loss."""
        setup = self.setup
        references = self.references
        if setup.settings.budget.may_end_early:
            setup = match_run_length(setup, outcome)
            references = find_references(setup, self.index, self.progress, self.tuned, self.kept, outcome)
        self.references = confirm_references(references, outcome, setup, self.index, self.progress, self.kept)

    def _time_references(self, has_run: bool) -> None:
        """Give the baselines this command's timings, or else their age. A resumed run keeps the timings that it had."""
        if self.timings is None or self.references is None:
            return
        for role, reference in self.references.list_trained():
            timed = reference
            if reference.setup is not None and not reference.factors:  # it can be repeated, and has no timings yet
                # Repeating a user's algorithm after the run could overwrite files that its `train` wrote in the run.
                may_repeat = not has_run or reference.setup.algorithm.is_built_in
                timed = self.timings.add_timings(reference, role, may_repeat)
                self.kept.keep(role, timed)
            changes: dict[str, Any] = {role: self.timings.add_age(timed)}
            self.references = replace(self.references, **changes)


def summarize_speedups(outcome: Outcome, setup: Setup, references: References, command_id: str | None) -> Summary:
    """Return the summary entries of the speedups, and those of the repeated timings if there is a `command_id`."""
    if command_id is None:
        return references.compare(outcome, setup.settings.target)
    timings = summarize_margins(references)
    timings[COMMAND_ID] = command_id
    if references.baseline is not None:
        timings |= summarize_timings(outcome.summary, references.baseline)
    timed = replace(outcome, summary=outcome.summary | timings)  # the range of the timings decides the intervals
    entries = references.compare(timed, setup.settings.target)
    if "speedup/throughput" not in entries:
        return entries
    for key in timings.keys() & RANGE_KEYS:
        timings[key] *= entries["speedup/throughput"]
    return timings | entries


def find_baselines(setup: Setup, progress: Progress, folder: Path | None, tune: Tune) -> Baselines:
    """Find or train the baselines of a run. If the run may end early, they wait until its length is known.

    Args:
        folder: the run's folder, which gets its baselines; None if it writes no files.
        tune: returns the sequential run of `baseline=tuned`.

    Raises:
        TwinclockError: if a named or tuned baseline cannot be had, or if the run cannot be timed and so needs none.
    """
    if refusal := why_untimed(setup):
        raise refusal
    index = RunIndex(Path(setup.settings.runs_dir))
    kept = KeptBaselines(setup, folder)
    if _awaits_job(setup):
        return Baselines(setup, index, progress, kept, tuned=None, timings=None)
    timings = CommandTimings(setup, index, progress) if needs_timings(setup) else None
    tuned = tune(setup, index, progress, kept) if setup.settings.baseline == "tuned" else None
    baselines = Baselines(setup, index, progress, kept, tuned, timings)
    baselines.prepare()
    return baselines


def _awaits_job(setup: Setup) -> bool:
    """Return whether another Slurm job trains the run's baselines. A run that a resume has changed has none."""
    return setup.invocation.part == RUN_PART and needs_timings(setup)


def needs_timings(setup: Setup) -> bool:
    """Return whether a run has baselines whose times can change from one command to the next."""
    has_baselines = setup.settings.baseline != "none" and setup.algorithm.compared_with != "nothing"
    return has_baselines and setup.hardware.clock_kind == "wall"
