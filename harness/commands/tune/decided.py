"""Reads from a tuning's journal what it has decided: its targets, and the settings of the rows with fresh seeds.

A resume keeps both, whichever trials today's searches would ask for.
"""

import math
from collections.abc import Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from statistics import geometric_mean

from harness.commands.tune.cases import Case, TuningRow
from harness.commands.tune.journal import Journal
from harness.records.migrations.searches import compute_earlier_level
from harness.runner.rates.tuned_baseline import RESERVE
from harness.tuning.learning_rate import BestRate
from harness.tuning.level import Learning, read_learning
from harness.tuning.settings import Tuned
from harness.tuning.trials import RATE, Result, Settings


@dataclass(frozen=True)
class DecidedRow:
    """A row with the result of its search, and the epochs after which a run with a fresh seed is given up."""

    row: TuningRow
    tuned: Tuned
    stop_epochs: float


def find_taken_learning(journal: Journal, rows: Sequence[TuningRow]) -> Learning | None:
    """Return the sequential run from which some rows have taken their common target; None if no trial has had it."""
    cases = []
    for row in rows:
        cases += [journal.identify(row.case), journal.identify(row.cheap)]
    trainings = set(map(_identify_training, cases))
    target = rows[0].setup.settings.target
    overrides: set[str] = set()
    learnings = []
    for trial, result in journal.list_trials():
        assert isinstance(trial.case, Case)
        if _identify_training(trial.case) not in trainings:
            continue
        overrides.update(trial.case.overrides)
        if result is not None and trial.kind == "curve" and result.curve:
            metric = trial.metric or target.metric
            learning = read_learning(dict(trial.settings)[RATE], result.curve, replace(target, metric=metric))
            learnings += [learning, replace(learning, level=compute_earlier_level(learning.initial, learning.best))]
    taken = [learning for learning in learnings if overrides.issuperset(learning.list_overrides())]
    sign = 1 if target.rises else -1  # a level is rounded, so several runs may give the same one
    return max(taken, key=lambda learning: (learning.epochs, sign * learning.best), default=None)


def _identify_training(case: Case) -> frozenset[str]:
    """Return a case's overrides, without those that a tuning adds when it takes a target."""
    added = ("target.loss=", "target.value=", "target.metric=", "budget.")
    return frozenset(word for word in case.overrides if not word.lstrip("+").startswith(added))


def find_choice(journal: Journal, row: TuningRow, folder: Path) -> DecidedRow | None:
    """Return the settings with which a row's fresh seeds have begun in a folder; None if none of them has ended."""
    case = journal.identify(replace(row.case, folder=str(folder)))
    final_runs = [trial for trial, _ in journal.list_trials() if trial.case == case]
    if not final_runs:
        return None
    first = min(final_runs, key=lambda trial: trial.seed)  # a retreat to a lower rate has higher seeds
    *others, (_, rate) = first.settings
    epochs = first.stop_epochs / RESERVE
    tried = _average_epochs(journal, row, tuple(others))
    tried[rate] = epochs if tried.get(rate, math.inf) == math.inf else tried[rate]
    best = BestRate(rate, tried[rate], Result(epochs=tried[rate]), dict(sorted(tried.items())))
    # The trials' time only decides which baseline gets fresh seeds, and that has been decided.
    return DecidedRow(row, Tuned(tuple(others), best, time_s=0.0), first.stop_epochs)


def _average_epochs(journal: Journal, row: TuningRow, others: Settings) -> dict[float, float]:
    """Return the mean epochs to the target for each rate that was tried with some settings; infinite after a miss."""
    cases = journal.identify(row.case), journal.identify(row.cheap)
    epochs_by_rate: dict[float, dict[int, float]] = {}  # the inner keys are the seeds, whose last trials count
    for trial, result in journal.list_trials():
        if result is not None and trial.kind == "race" and trial.case in cases and trial.settings[:-1] == others:
            epochs_by_rate.setdefault(dict(trial.settings)[RATE], {})[trial.seed] = result.epochs
    return {rate: geometric_mean(by_seed.values()) for rate, by_seed in epochs_by_rate.items()}
