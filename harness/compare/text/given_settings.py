"""Says which setting of the user's a baseline has had to keep, since one worker may be faster with another value."""

from typing import Any

from harness.compare.ranking.best_baseline import FROM_RECIPE, TUNED
from harness.compare.ranking.lines import RankedLine
from harness.compare.ranking.rows import RankingTable
from harness.compare.reading.run import ComparedRun
from harness.compare.text.sentences import ONE_WORKER
from harness.terminal.speedup import BATCH_SOURCE, RATE_SOURCE, has_users_rate

AT_YOUR_RATE = "at your learning rate"
AT_YOUR_BATCH = "at your batch size"


def name_baseline(table: RankingTable, line: RankedLine) -> str:
    """Return the words for a row's baseline, such as "one worker" or "one worker at your learning rate"."""
    runs = line.cell.runs
    if any(run.summary.get(TUNED) for run in runs):
        return ONE_WORKER
    if all(map(_has_baseline_at_users_rate, runs)) and _count_baseline_rates(table, line.cell.kind) <= 1:
        return f"{ONE_WORKER} {AT_YOUR_RATE}"
    if all(run.summary.get(RATE_SOURCE) == "search" and run.summary.get(BATCH_SOURCE) == "user" for run in runs):
        return f"{ONE_WORKER} {AT_YOUR_BATCH}"
    return ONE_WORKER


def _has_baseline_at_users_rate(run: ComparedRun) -> bool:
    """Return whether a run's baseline has trained at a rate that the user gave.

    The run's rate may differ from it, since a rate that the user gives to the problem is adapted to the workers. But a
    native kernel, which takes single samples, and a recipe bring rates of their own.
    """
    if not has_users_rate(run.summary) or run.summary.get(FROM_RECIPE):
        return False
    if run.baseline is None or _get_setting(run.baseline, "learning_rate") == _get_setting(run, "learning_rate"):
        return True
    return _get_setting(run.baseline, "batch_size") != 1 and not run.config.get("problem", {}).get("recipe")


def _count_baseline_rates(table: RankingTable, kind: str) -> int:
    """Return the number of learning rates among which the baseline of one clock's rows was chosen."""
    rates = set()
    for line in table.on(kind):
        for run in line.cell.runs:
            for baseline in filter(None, (run.baseline, run.own_baseline)):
                rates.add(_get_setting(baseline, "learning_rate"))
    return len(rates)


def _get_setting(run: ComparedRun, name: str) -> Any:
    return run.config.get("algorithm", {}).get(name)
