"""Gives the rows of a tuning a target if they have none. `harness/tuning/level.py` has the rule.

A resumed tuning keeps the target that the trials in its journal have had.
"""

import math
from collections.abc import Callable, Sequence
from dataclasses import replace

from harness.commands.tune.cases import TuningRow, baselines_of
from harness.commands.tune.decided import find_taken_learning
from harness.commands.tune.journal import Journal
from harness.runner.checks.budget import why_length_matters
from harness.runner.rates.questions import list_target_metrics, make_start
from harness.runner.rates.running import MOST_EPOCHS, stop_at_target
from harness.runner.rates.taken_target import set_target
from harness.runner.rates.tuned_baseline import ROOM
from harness.runner.setup import Setup
from harness.tuning.level import Learning, find_easiest_learning
from harness.tuning.trials import Search, together


def take_targets(
    rows: Sequence[TuningRow], say: Callable[[str], None], journal: Journal, is_for_recipe: bool = False
) -> Search[list[TuningRow]]:
    """Search for the targets that rows lack, and return all rows with a target.

    The rows of one problem and metric share a target on both clocks. If they have several baselines, as for several
    optimizers, they get the easiest of their targets, which all of these can reach. A recipe keeps its target
    as a training loss, so it takes none on the test set.

    Raises:
        UserError: if sequential training does not improve the target's metric.
    """
    rows_by_task: dict[tuple[str, str, bool], list[TuningRow]] = {}
    for row in rows:
        if row.setup.settings.target.level is None:
            rows_by_task.setdefault(_identify_task(row), []).append(row)
    searches = [_find_learning(sharing, journal, is_for_recipe) for sharing in rows_by_task.values()]
    learnings = yield from together(searches)
    easiest = dict(zip(rows_by_task, learnings, strict=True))

    completed = []
    notes = []
    for row in rows:
        if row.setup.settings.target.level is not None:
            completed.append(row)
            continue
        learning = easiest[_identify_task(row)]
        completed.append(_complete_row(row, learning))
        taken = f"{' '.join(learning.list_overrides())} {learning.explain()}"
        notes.append(f"note: {row.setup.choices['problem']} has no target, so one is taken: {taken}")
    for note in dict.fromkeys(notes):
        say(note)
    return completed


def _find_learning(rows: Sequence[TuningRow], journal: Journal, is_for_recipe: bool) -> Search[Learning]:
    """Search for the sequential run from which some rows take their common target, unless the journal shows it."""
    taken = find_taken_learning(journal, rows)
    if taken is not None:
        return taken
    target = rows[0].setup.settings.target
    starts = [make_start(row.question, target) for row in baselines_of(rows)]
    metrics = [target.metric] if is_for_recipe else list_target_metrics(rows[0].setup)
    return (yield from find_easiest_learning(starts, metrics))


def _identify_task(row: TuningRow) -> tuple[str, str, bool]:
    """Return the key of the rows that share a target: their problem, their metric and its direction."""
    problem_id, _, _ = row.contest
    target = row.setup.settings.target
    return problem_id, target.metric, target.rises


def _complete_row(row: TuningRow, learning: Learning) -> TuningRow:
    """Return a row with a target, and with room to reach it, as if the user had typed both."""
    is_budget_swept = any(override.startswith("budget.") for override in row.varied)  # it then names the row
    limits = {} if is_budget_swept else _enlarge_limits(row.setup)
    overrides = [f"budget.{name}={value}" for name, value in limits.items()]
    settings = replace(row.setup.settings, budget=replace(row.setup.settings.budget, **limits))  # type: ignore[arg-type]
    setup = replace(row.setup, settings=settings, invocation=row.setup.invocation.add_overrides(overrides))
    overrides += learning.list_overrides()
    case = row.case.with_overrides(overrides)
    cheap = row.cheap.with_overrides(overrides)
    question = replace(row.question, case=case, cheap_case=cheap)
    return TuningRow(case, cheap, set_target(setup, learning), row.varied, question)


def _enlarge_limits(setup: Setup) -> dict[str, int]:
    """Return the enlarged limits of a budget by their names; {} if it is long enough, or if a schedule depends on it.

    One worker reaches the target in less than half of the budget, and many workers need many times its samples.
    """
    epochs = stop_at_target(setup, seed=0, stop_epochs=math.inf).epochs  # the length of the longest trial
    factor = min(ROOM, MOST_EPOCHS / epochs)
    if factor <= 1 or why_length_matters(setup):
        return {}
    limits = {}
    for name in ("epochs", "steps", "tokens", "rounds"):
        if limit := getattr(setup.settings.budget, name):
            limits[name] = max(1, round(factor * limit))
    return limits
