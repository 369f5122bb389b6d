"""Gives the rows of a tuning a target if they have none. `harness/tuning/level.py` has the rule.

The target follows from trials, which the journal stores like all others. So a resumed tuning has the same one.
"""

import math
from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial

from harness.commands.tune.cases import Row, baselines_of
from harness.commands.tune.journal import FindFirstRate
from harness.runner.baselines.taken_target import count_budget_epochs, set_target
from harness.runner.baselines.trials import MOST_EPOCHS, stop_at_target
from harness.runner.baselines.tuned import ROOM
from harness.runner.checks.budget import why_length_matters
from harness.runner.setup import Setup
from harness.tuning.level import Learning, find_best_learning
from harness.tuning.trials import Search, together


def take_targets(rows: Sequence[Row], say: Callable[[str], None], find_first_rate: FindFirstRate) -> Search[list[Row]]:
    """Search for the targets that rows lack, and return all rows with a target.

    The rows of one problem and metric share a target on both clocks. If they have several baselines, as for several
    optimizers, they get the easiest of their targets, which all of these can reach.

    Raises:
        UserError: if sequential training does not improve the target's metric.
    """
    baselines = baselines_of([row for row in rows if row.setup.settings.target.level is None])
    searches = []
    for row in baselines:
        epochs = count_budget_epochs(row.setup)
        search_from = partial(find_best_learning, row.cheap, row.setup.settings.target, epochs=epochs)
        searches.append(search_from(find_first_rate(row.question.rate, search_from)))
    learnings = yield from together(searches)

    easiest: dict[tuple[str, str, bool], Learning] = {}
    for row, learning in zip(baselines, learnings, strict=True):
        task = _identify_task(row)
        choose = min if row.setup.settings.target.rises else max
        easiest[task] = choose(easiest.get(task, learning), learning, key=lambda learning: learning.level)

    completed = []
    notes = []
    for row in rows:
        target = row.setup.settings.target
        if target.level is not None:
            completed.append(row)
            continue
        learning = easiest[_identify_task(row)]
        completed.append(_complete_row(row, learning))
        notes.append(f"note: {row.setup.choices['problem']} has no target, so one is taken: {learning.explain(target)}")
    for note in dict.fromkeys(notes):
        say(note)
    return completed


def _identify_task(row: Row) -> tuple[str, str, bool]:
    """Return the key of the rows that share a target: their problem, their metric and its direction."""
    problem_id, _, _ = row.contest
    target = row.setup.settings.target
    return problem_id, target.metric, target.rises


def _complete_row(row: Row, learning: Learning) -> Row:
    """Return a row with a target, and with room to reach it, as if the user had typed both."""
    is_budget_swept = any(override.startswith("budget.") for override in row.varied)  # it then names the row
    limits = {} if is_budget_swept else _enlarge_limits(row.setup)
    overrides = [f"budget.{name}={value}" for name, value in limits.items()]
    settings = replace(row.setup.settings, budget=replace(row.setup.settings.budget, **limits))  # type: ignore[arg-type]
    setup = replace(row.setup, settings=settings, invocation=row.setup.invocation.add_overrides(overrides))
    overrides.append(learning.format_override(settings.target))
    case = row.case.with_overrides(overrides)
    cheap = row.cheap.with_overrides(overrides)
    question = replace(row.question, case=case, cheap_case=cheap)
    return Row(case, cheap, set_target(setup, learning), row.varied, question)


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
