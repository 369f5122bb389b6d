"""Writes the speedups of a sweep's comparison into its jobs' records, where each job had used its own baseline.

This replaces `speedup/*` and `stat/efficiency_ratio*`, but not `speedup/self`. The best baseline is added to the job's
`baselines.json`. Its own one is kept as `speedup/own_baseline_id`, and remains a candidate in later comparisons. What a
job has printed, and the objective that it gave to an optimizer, are against its own baseline.
"""

import math
from collections.abc import Iterator, Sequence
from contextlib import suppress

from harness.commands.sweeps.log import LOG
from harness.commands.workspaces import update_runs
from harness.compare.ranking.baselines import is_speedup
from harness.compare.ranking.best_baseline import TUNED
from harness.compare.ranking.references import own_id
from harness.compare.ranking.rows import tables
from harness.compare.reading.run import ComparedRun
from harness.compare.text.sentences import counted
from harness.errors import UserError
from harness.records.baselines import BEST, Reference, add_baselines, shrink_curve
from harness.records.record import BASELINE_JOB_FILE, Record
from harness.records.time_scale import AWAITS_BASELINE, BEST_FACTOR, ID
from harness.runner.resume.lock import has_live_holder


def rebase(runs: Sequence[ComparedRun], announces: bool = False) -> Iterator[str]:
    """Rewrite the summary of each job whose baseline is not the best one, also on W&B; yield lines for the user.

    A job with `baseline=none` stays without speedups. W&B also gets the speedups that a baseline's job on Slurm added.
    With `announces`, one of the lines says that summaries were rewritten.
    """
    recorded = {run.directory: run for run in runs}  # as in the files; the tables have copies with the new speedups
    ranking = tables(runs, chooses_targets=False)  # a target that depends on other jobs stays out of a job's summary
    cells = (line.cell for table in ranking for line in table.lines)  # a cell has the runs that differ only in seed
    ranked_runs = (run for cell in cells for run in (*cell.runs, *cell.replaced))  # disturbed ones were `replaced`
    joined = []  # the folders of the runs to which a separate job for the baseline has added ("joined") the speedups
    for run in runs:
        is_joined = AWAITS_BASELINE not in run.summary and (run.directory / BASELINE_JOB_FILE).exists()
        if is_joined and not has_live_holder(run.directory):  # a live job may still be writing to W&B
            joined.append(run.directory)
    changed = list(joined)  # the folders to send to W&B: the joined ones, and then those that are rewritten here
    for run in ranked_runs:
        if _has_new_baseline(run, recorded[run.directory]):
            try:
                _rewrite_summary(run, recorded[run.directory])
                changed.append(run.directory)
            except UserError as error:
                yield f"note: a job keeps the speedups against its own baseline: {error}"
    if announces and len(changed) > len(joined):
        rewritten = counted(len(changed) - len(joined), "run")
        yield f"note: the speedups against this ranking's baseline replace those in the files of {rewritten}"
    if changed:
        yield from update_runs(dict.fromkeys(changed))
    for directory in joined:  # this file marks a joined summary that W&B has yet to get
        with suppress(OSError):  # the folder may be another user's
            (directory / BASELINE_JOB_FILE).unlink()


def _has_new_baseline(run: ComparedRun, recorded: ComparedRun) -> bool:
    """Return whether a job has another baseline in the table (`run`) than in its files, or another timing of it."""
    if ID not in recorded.summary or ID not in run.summary:  # `ID` is the key of the baseline's run id
        return False
    if any(recorded.summary.get(key, False) != run.summary.get(key, False) for key in (ID, TUNED)):
        return True
    return not math.isclose(recorded.summary.get(BEST_FACTOR, 1), run.summary.get(BEST_FACTOR, 1))


def _rewrite_summary(run: ComparedRun, recorded: ComparedRun) -> None:
    """Give a job its new baseline and the speedups against it, and note the change in the job's log."""
    record = Record(run.directory)
    best = run.baseline
    if best and best.id not in (run.id, own_id(run)) and best.has_curve:  # an old run's baseline may be gone
        reference = best.stored or Reference.from_record(Record(best.directory)).apply_timings([best.time_scale])
        add_baselines(record, {BEST: shrink_curve(reference)})
    retained = {key: value for key, value in recorded.summary.items() if key in run.summary}  # drops obsolete keys
    new = {key: value for key, value in run.summary.items() if is_speedup(key)}
    record.finish(retained | new, "finished")
    with suppress(OSError), (run.directory / LOG).open("a", encoding="utf-8") as log:
        log.write(f"note: summary.json now has the speedups against the sweep's best baseline, {new[ID]}\n")
