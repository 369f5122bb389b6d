"""The whole tuning as one search: tune all rows and their baselines, then run the winners with fresh seeds.

The values of a synchronous algorithm do not depend on the hardware. So its trials run once for all machines, on the
quickest simulation, and only the best are timed on each machine. Asynchronous algorithms, native kernels and real GPUs
have all their trials on their own machine.

If a fresh seed misses the target within five times the epochs of the trials, the next smaller learning rate runs with
other seeds. That happens at most twice.
"""

import math
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, replace
from itertools import count, groupby
from pathlib import Path

from harness.commands.tune.cases import Row, baselines_of
from harness.commands.tune.decided import Choice, find_choice
from harness.commands.tune.executing import as_overrides
from harness.commands.tune.forecast import Forecast
from harness.commands.tune.journal import Journal
from harness.runner.baselines.tuned import RESERVE
from harness.tuning.learning_rate import point_of, rate_at
from harness.tuning.settings import Tuned, tuned
from harness.tuning.trials import RATE, Result, Search, Settings, Trial, together

RETREATS = 2  # the most times that a winner's learning rate is lowered because a fresh seed has missed the target
OTHER_SEEDS = 100  # added to the seeds whenever the rate is lowered, since the earlier seeds have influenced the choice


@dataclass(frozen=True)
class Winner:
    """A row with its best settings.

    Args:
        settings: the settings of its final runs; the learning rate is lower than in `tuned` if a fresh seed missed the
            target.
        runs: the results with fresh seeds, by seed; none if no trial reached the target.
    """

    row: Row
    tuned: Tuned
    settings: Settings
    runs: dict[int, Result]


def study(
    rows: Sequence[Row],
    seeds: int,
    folder: Path,
    say: Callable[[str], None],
    forecast: Forecast,
    journal: Journal,
) -> Search[list[Winner]]:
    """Search for the winner of each row, and for the best baseline of each problem and clock.

    Args:
        seeds: the number of fresh seeds for each winner.
        folder: the folder for the records of the final runs.
        forecast: is told which searches there are, and when each has finished.
    """
    baselines = baselines_of(rows)
    choices = list(filter(None, (find_choice(journal, row, folder) for row in [*baselines, *rows])))
    decided_contests = {choice.row.contest for choice in choices if choice.row.case.is_sequential}
    open_rows = [row for row in rows if not any(row is choice.row for choice in choices)]
    all_series = grouped(open_rows, lambda row: row.series)
    chains = [sorted(series, key=lambda row: row.setup.num_workers) for series in all_series]
    chains += [[row] for row in baselines if row.contest not in decided_contests]
    numbers = count(1)
    total = sum(map(len, chains))
    forecast.plan(chains, final_runs=seeds * (len(rows) + len({row.contest for row in rows})))

    def report(row: Row, best: Tuned) -> None:
        forecast.finish(row)
        settings = " ".join(as_overrides(best.settings)) if best.time_s < math.inf else "no trial has won"
        say(f"tuned {next(numbers)} of {total}: {row}, {settings}")

    for chain in (yield from together([_tune_in_turn(chain, report) for chain in chains])):
        choices += chain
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


def _tune_in_turn(rows: Sequence[Row], report: Callable[[Row, Tuned], None]) -> Search[list[Choice]]:
    """Tune rows one after the other; each search starts at the best learning rate of the row with fewer workers."""
    choices: list[Choice] = []
    for row in rows:
        best = yield from tuned(row.question, choices[-1].tuned if choices else None)
        choices.append(Choice(row, best, float(f"{RESERVE * best.best.epochs:.3g}")))
        report(row, best)
    return choices


def _run_fresh_seeds(choice: Choice, num_seeds: int, folder: Path, say: Callable[[str], None]) -> Search[Winner]:
    """Run a row's best settings with fresh seeds. After a miss, retreat to the next lower rate of the search's grid."""
    row = choice.row
    best = choice.tuned
    if best.time_s == math.inf:
        return Winner(row, best, best.settings, {})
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
    return Winner(row, best, settings, dict(zip(seeds, results, strict=True)))
