"""Writes the speedups of a sweep's comparison into its jobs' records, where each job had used its own baseline."""

from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import fields

from harness.commands.sweeps.log import LOG
from harness.compare.baselines import TUNED, depends_on_baseline
from harness.compare.ranking import tables
from harness.compare.references import ID
from harness.compare.runs import Run
from harness.compare.sentences import counted
from harness.errors import UserError
from harness.records.manifest import RunInfo
from harness.records.record import Record
from harness.records.tracking import WandB
from harness.settings.from_environment import with_tracking


def rebase(runs: Sequence[Run]) -> Iterator[str]:
    """Rewrite the summary of each job whose baseline is not the best one, also on W&B; yield lines for the user.

    A job with `baseline=none` stays without speedups.
    """
    recorded = {run.directory: run for run in runs}
    cells = (line.cell for table in tables(runs) for line in table.lines)
    changed = []
    for run in (run for cell in cells for run in (*cell.runs, *cell.replaced)):
        before = recorded[run.directory].summary
        if ID in before and any(before.get(key, False) != run.summary.get(key, False) for key in (ID, TUNED)):
            try:
                changed.append((_rewritten(run, recorded[run.directory]), [*before.keys() - run.summary.keys()]))
            except UserError as error:
                yield f"note: a job keeps the speedups against its own baseline: {error}"
    if changed:
        yield f"summary.json of {counted(len(changed), 'job')} now has the speedups against the best baseline"
        yield from _on_wandb(changed)


def _rewritten(run: Run, recorded: Run) -> Run:
    """Replace the speedups in a job's summary, note the change in the job's log, and return the updated job."""
    kept = {key: value for key, value in recorded.summary.items() if key in run.summary}
    new = {key: value for key, value in run.summary.items() if depends_on_baseline(key) or key.startswith("speedup/")}
    Record(run.directory).finish(kept | new, "finished")
    with suppress(OSError), (run.directory / LOG).open("a", encoding="utf-8") as log:
        log.write(f"note: summary.json now has the speedups against the sweep's best baseline, {new[ID]}\n")
    return recorded.changed(summary=kept | new)


def _on_wandb(changed: Sequence[tuple[Run, list[str]]]) -> Iterator[str]:
    """Update the summaries of the jobs that are on W&B, and delete the keys that the new summaries lack."""
    tracked = [(settings, run, lost) for run, lost in changed if (settings := _tracking(run))]
    if not tracked:
        return
    try:
        from harness.records.wandb_revisions import Revision, revise  # noqa: PLC0415 - wandb takes 0.5 s to import

        revisions = [Revision(settings, _info(run), run.summary, lost) for settings, run, lost in tracked]
        yield from (f"W&B: {line}" for line in revise(revisions))
    except (ImportError, UserError) as error:
        yield f"note: W&B keeps the speedups against the jobs' own baselines: {error}"


def _tracking(run: Run) -> WandB | None:
    given = with_tracking(run.manifest["config"]).get("tracking", {})
    if not given.get("_target_", "").endswith(".WandB") or given.get("mode") == "disabled":
        return None
    return WandB(**{field.name: given[field.name] for field in fields(WandB) if field.name in given})


def _info(run: Run) -> RunInfo:
    names = {field.name for field in fields(RunInfo)}
    return RunInfo(clock_kind=run.clock, **{key: value for key, value in run.manifest.items() if key in names})
