"""The whole tuning as one search: tune all rows and their baselines, then run the winners with fresh seeds.

The values of a synchronous algorithm do not depend on the hardware. So its trials run once for all machines, on the
quickest simulation, and each machine only times their winners. Asynchronous algorithms, native kernels and real
GPUs have all their trials on their own machine. A baseline and its rows share one ladder (`harness/tuning/ladder.py`).

If a fresh seed misses the target within five times the epochs of the trials, the next smaller learning rate runs with
other seeds. That happens at most twice.
"""

import math
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, replace
from itertools import count, groupby
from pathlib import Path

from harness.commands.tune.cases import TuningRow, group_by_baseline
from harness.commands.tune.decided import DecidedRow, find_choice
from harness.commands.tune.executing import as_overrides
from harness.commands.tune.forecast import Forecast
from harness.commands.tune.journal import Journal
from harness.runner.rates.questions import make_start
from harness.runner.rates.tuned_baseline import RESERVE
from harness.tuning.ladder import Ladder
from harness.tuning.learning_rate import point_of, rate_at
from harness.tuning.settings import Tuned, tune_settings
from harness.tuning.trials import RATE, Result, Search, Settings, Trial, together

RETREATS = 2  # the most times that a winner's learning rate is lowered because a fresh seed has missed the target
OTHER_SEEDS = 100  # added to the seeds whenever the rate is lowered, since the earlier seeds have influenced the choice

# Such a function runs a row's search, unless the journal has its choice.
type Choose = Callable[[TuningRow, Search[Tuned]], Search[DecidedRow]]


@dataclass(frozen=True)
class BestRow:
    """A row with its best settings.

    Args:
        settings: the settings of its final runs; the learning rate is lower than in `tuned` if a fresh seed missed the
            target.
        runs: the results with fresh seeds, by seed; none if no trial reached the target.
    """

    row: TuningRow
    tuned: Tuned
    settings: Settings
    runs: dict[int, Result]


def study(
    rows: Sequence[TuningRow],
    seeds: int,
    folder: Path,
    say: Callable[[str], None],
    forecast: Forecast,
    journal: Journal,
) -> Search[list[BestRow]]:
    """Search for the winner of each row, and for the best baseline of each problem and clock.

    Args:
        seeds: the number of fresh seeds for each winner.
        folder: the folder for the records of the final runs.
        forecast: is told which searches there are, and when each has finished.
    """
    groups = group_by_baseline(rows)
    all_rows = [*(baseline for baseline, _ in groups), *rows]
    stored = [find_choice(journal, row, folder) for row in all_rows]
    decided = {choice.row.case: choice for choice in stored if choice is not None}
    decided_contests = {choice.row.contest for choice in decided.values() if choice.row.case.is_sequential}
    open_rows = [row for row in rows if row.case not in decided]
    for baseline, matched in groups:  # a baseline that has lost is searched only as the start of its rows
        is_start = any(row.case not in decided for row in matched)
        if baseline.case not in decided and (is_start or baseline.contest not in decided_contests):
            open_rows.append(baseline)
    numbers = count(1)
    forecast.plan(open_rows, final_runs=seeds * (len(rows) + len({row.contest for row in rows})))

    def choose(row: TuningRow, search: Search[Tuned]) -> Search[DecidedRow]:
        if row.case in decided:
            return decided[row.case]
        best = yield from search
        forecast.finish(row)
        settings = " ".join(as_overrides(best.settings)) if best.time_s < math.inf else "no trial has won"
        say(f"tuned {next(numbers)} of {len(open_rows)}: {row}, {settings}")
        epochs = best.best.epochs if best.time_s < math.inf else math.inf
        return DecidedRow(row, best, float(f"{RESERVE * epochs:.3g}"))

    choices = []
    searches = []
    for baseline, matched in groups:
        if baseline.case in decided or any(baseline is row for row in open_rows):
            has_rivals = sum(other.contest == baseline.contest for other, _ in groups) > 1
            searches.append(_tune_group(baseline, matched, has_rivals, choose))
        else:
            choices += [decided[row.case] for row in matched]
    for of_group in (yield from together(searches)):  # a `Search` yields lists of trials, and is sent their results
        choices += of_group
    # Only the fastest baseline of each contest runs with fresh seeds.
    by_contest = grouped(
        [choice for choice in choices if choice.row.case.is_sequential], lambda choice: choice.row.contest
    )
    finalists = [min(rivals, key=lambda choice: choice.tuned.time_s) for rivals in by_contest]
    finalists += [choice for choice in choices if not choice.row.case.is_sequential]
    say(f"running each winner with {seeds} fresh seed{'s' if seeds > 1 else ''}")
    return (yield from together([_run_fresh_seeds(choice, seeds, folder, say) for choice in finalists]))


def grouped[Item](items: Iterable[Item], key: Callable[[Item], tuple]) -> list[list[Item]]:
    """Group items by `key`, and return the groups sorted by key."""
    return [list(group) for _, group in groupby(sorted(items, key=key), key)]


def _tune_group(
    baseline: TuningRow, rows: Sequence[TuningRow], has_rivals: bool, choose: Choose
) -> Search[list[DecidedRow]]:
    """Tune a baseline and the rows that it matches, on one ladder.

    Args:
        has_rivals: whether other baselines have its target, which may then come from another optimizer.
    """
    learning = baseline.setup.taken_from
    start = make_start(baseline.question, baseline.setup.settings.target)
    ladder = Ladder(start, rate=None if learning is None or has_rivals else learning.rate)
    searches = [choose(row, tune_settings(ladder, baseline.question, row.question)) for row in (baseline, *rows)]
    return (yield from together(searches))


def _run_fresh_seeds(choice: DecidedRow, num_seeds: int, folder: Path, say: Callable[[str], None]) -> Search[BestRow]:
    """Run a row's best settings with fresh seeds. After a miss, retreat to the next lower rate of the search's grid."""
    row = choice.row
    best = choice.tuned
    if best.time_s == math.inf:
        return BestRow(row, best, best.settings, {})
    case = replace(row.case, folder=str(folder.absolute()))
    for retreat in range(RETREATS + 1):
        settings = (*best.others, (RATE, rate_at(point_of(best.best.rate) - retreat)))
        seeds = [row.setup.settings.seed + OTHER_SEEDS * retreat + number for number in range(num_seeds)]
        results = yield [Trial(case, settings, seed, choice.stop_epochs) for seed in seeds]
        is_refused = any(result.is_refused for result in results)
        if is_refused or all(result.reached for result in results):
            break
        if retreat < RETREATS:
            say(f"{row}: a fresh seed has missed or lost the target, so a smaller learning rate runs with other seeds")
    return BestRow(row, best, settings, dict(zip(seeds, results, strict=True)))
