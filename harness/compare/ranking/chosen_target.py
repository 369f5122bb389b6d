"""Chooses a target for a table whose runs have none, so that they are ranked by what they learn in a given time.

A row's *level* is the value of `target.metric` that its worst seed has after three quarters of its samples, on the
monotone fit. So no single evaluation moves it, and the row trains long enough afterwards to decide its crossing.

Each condition, on each clock, takes the worst level of its best rows: the better half, and at least two. So one poor
row cannot make the target trivial, and the winner has a rival that reaches it too. A row is also among the best if its
level is as good as what the better half's last row had halfway to its own. Otherwise a fast row that learns almost as
much would just miss. The target is the easiest level of all conditions, so that each of them has a result.

A row does not count if it cannot win, has too few evaluations, has hardly improved or has lost its level again. Neither
does a short try: a row whose training has also run for longer, or that has at most a fifth of the samples of the second
longest row. So many tries do not outweigh two long runs, and one long run does not turn a whole study into tries.
If no row is left, the table is ranked by throughput.
"""

import math
from collections.abc import Sequence
from dataclasses import dataclass, replace
from decimal import ROUND_CEILING, Context

from harness.compare.grouping.cells import Cell, cells
from harness.compare.grouping.design import Design
from harness.compare.reading.frames import CLOCK
from harness.compare.reading.run import REPETITION, ComparedRun
from harness.compare.reading.runs import with_readable_rows
from harness.compare.reading.settings import WORKERS, extent, read_target
from harness.compare.reading.targets import summarize_at
from harness.crossing import read_fit_at
from harness.errors import UserError
from harness.target import LOSS, Target
from harness.terminal.caveats import has_invalid_time

LEVEL_AT = 0.75  # a row's level is read after this fraction of its samples
LEAST_FALL = 0.01  # a metric has hardly improved if it has moved by no more than this fraction of its initial value
FEWEST_EVALUATIONS = 4  # a curve needs this number of evaluations after that of the initial model
MUCH_LONGER = 5  # a row does not count if the second longest row has at least this multiple of its samples
DIGITS = 4  # the target is rounded to the digits that are printed, so that `--target` can repeat it
ALIKE = 0.01  # runs learn alike if their final losses differ by at most this fraction of the fall from the initial loss
ROUNDING = 1e-6  # they also do if their final losses differ by at most this fraction, as float32's rounding may cause


@dataclass(frozen=True)
class Learner:
    """A row that counts, with the values of its worst seed. A rising metric is negated, so that lower is better.

    Args:
        level: the value after the fraction `LEVEL_AT` of the samples.
        halfway: the value after half as many samples.
        training: the settings that say what the row trains, whatever its seeds, its budget and its machine are.
    """

    row: Cell
    level: float
    halfway: float
    training: frozenset


def choose_target(runs: Sequence[ComparedRun]) -> list[ComparedRun]:
    """Return a table's runs, measured against a target chosen for them if possible, and with a `target_reason`."""
    goal = read_target(runs[0].config)  # it has a metric and a direction, but no level
    if not any(LOSS in run.summary or goal.metric in run.summary for run in runs):  # fake tensors have no loss
        return list(runs)
    if not all(_has_history(run, goal) for run in runs):
        return _leave_without_target(runs, f"a run has no curve of {goal.metric}")
    rows = cells(runs)
    valid = [row for row in rows if _can_win(row)]
    if not valid:
        return _leave_without_target(runs, "no row has a valid result")
    learners = _find_learners(valid, goal)
    if not learners:
        return _leave_without_target(runs, _describe_lack_of_progress(goal))
    learners = [learner for learner in learners if _has_curves(learner.row, goal)]
    if not learners:
        return _leave_without_target(runs, "there are too few evaluations to choose one")

    design = Design(rows)
    counting = _drop_short_rows(learners)
    last = _find_easiest(counting, design)
    target = _make_target(goal, last.level)
    reason = f"no target was set, so this is what {_name_row(last.row, design)} has after three quarters of its run"
    if len(counting) < len(learners):
        reason += "; some shorter runs do not count"
    return [run.changed(summary=summarize_at(run, target), target_reason=reason) for run in runs]


def learn_differently(first: Cell, second: Cell) -> bool:
    """Return whether two cells end with different values of their metric, with a seed that both have if possible."""
    pairs: list[tuple[ComparedRun, ComparedRun]] = []
    for run in first.runs:
        pairs += [(run, other) for other in second.runs if run.repetition == other.repetition]
    pairs = pairs or [(first.first_run, second.first_run)]
    return not all(_end_alike(run, other) for run, other in pairs)


def _end_alike(run: ComparedRun, other: ComparedRun) -> bool:
    metric = read_target(run.config).metric
    if metric not in run.summary or metric not in other.summary:
        return False
    final = run.summary[metric]
    values = _list_values(run, metric)
    initial = values[0] if values else final
    return math.isclose(final, other.summary[metric], rel_tol=ROUNDING, abs_tol=ALIKE * abs(initial - final))


def _leave_without_target(runs: Sequence[ComparedRun], obstacle: str) -> list[ComparedRun]:
    return [run.changed(target_reason=f"no target was set, and {obstacle}") for run in runs]


def _describe_lack_of_progress(goal: Target) -> str:
    """Return why no row counts. The runs may have had the wrong direction of their metric."""
    if goal.is_on_training_loss:
        return "the loss has hardly fallen"
    if goal.rises:
        return f"{goal.metric} has not risen and stayed up; set target.mode=min if it should fall"
    if goal.metric.endswith("loss"):
        return f"{goal.metric} has not fallen and stayed down"
    return f"{goal.metric} has not fallen and stayed down; set target.mode=max if it should rise"


def _find_learners(rows: Sequence[Cell], goal: Target) -> list[Learner]:
    """Return the rows whose level is clearly better than the initial model of every seed, and is held by every seed."""
    sign = -1 if goal.rises else 1
    learners = []
    for row in rows:
        initials = []
        levels = []
        halfways = []
        for run in row.runs:
            curve = [evaluation for evaluation in run.evaluations if goal.metric in evaluation]
            samples = [evaluation["progress/sample"] for evaluation in curve]
            values = [sign * evaluation[goal.metric] for evaluation in curve]
            initials.append(values[0])
            levels.append(read_fit_at(samples, values, LEVEL_AT))
            halfways.append(read_fit_at(samples, values, LEVEL_AT / 2))
        initial = min(initials)
        level = max(levels)
        if initial - level <= LEAST_FALL * abs(initial):
            continue
        target = _make_target(goal, level)
        if not any(target.has_collapsed(run.evaluations) for run in row.runs):
            learners.append(Learner(row, level, max(halfways), _identify_training(row.first_run)))
    return learners


def _drop_short_rows(learners: Sequence[Learner]) -> list[Learner]:
    """Drop each row whose training has also run for longer, and each that is much shorter than the second longest.

    Equal budgets may give different numbers of samples, as `budget.seconds` does on two networks. Both rows then stay.
    """
    by_length = sorted(learners, key=lambda learner: _count_samples(learner.row))
    longest_by_training = {learner.training: learner.row for learner in by_length}  # the longest is entered last
    remaining = []
    for learner in by_length:
        if not _has_shorter_budget(learner.row, longest_by_training[learner.training]):
            remaining.append(learner)
    long_row = remaining[-2 if len(remaining) > 2 else -1].row  # of two rows, the shorter one may be a try
    kept = []
    for learner in remaining:
        is_much_shorter = MUCH_LONGER * _count_samples(learner.row) <= _count_samples(long_row)
        if not (is_much_shorter and _has_shorter_budget(learner.row, long_row)):
            kept.append(learner)
    return kept


def _has_shorter_budget(row: Cell, other: Cell) -> bool:
    is_shorter = _count_samples(row) < _count_samples(other)
    return is_shorter and extent(row.first_run.config) != extent(other.first_run.config)


def _count_samples(row: Cell) -> float:
    return max(row.values("progress/sample"), default=0)


def _identify_training(run: ComparedRun) -> frozenset:
    settings = []
    for name, value in run.settings.items():
        is_of_training = name == WORKERS or name.startswith(("algorithm", "problem", "data", "faults"))
        if is_of_training and run.roles.get(name) != REPETITION:
            settings.append((name, value))
    return frozenset(settings)


def _find_easiest(learners: Sequence[Learner], design: Design) -> Learner:
    """Return the row with the worst level among the best rows of all conditions. The top of this file defines them."""
    learner_by_row = {id(learner.row): learner for learner in learners}
    best = []
    for condition in design.split([learner.row for learner in learners], [CLOCK, *design.condition_factors]):
        rivals = [learner_by_row[id(row)] for row in condition.cells]
        rivals.sort(key=lambda learner: learner.level)
        # Rows of one training, as with two intervals of checkpoints, count once. The sort leaves the worst of them.
        rival_by_training = {learner.training: learner for learner in rivals}
        ordered = sorted(rival_by_training.values(), key=lambda learner: learner.level)
        better_half = ordered[: max(2, len(ordered) // 2)]
        best += [learner for learner in rivals if learner.level <= better_half[-1].halfway]
    return max(best, key=lambda learner: learner.level)


def _make_target(goal: Target, level: float) -> Target:
    """Return the target at a `Learner`'s level, rounded to the easier side."""
    rounding_up = Context(prec=DIGITS, rounding=ROUND_CEILING)
    rounded = float(rounding_up.create_decimal(repr(level)))  # without `repr`, 0.1 is 0.1000...055 and rounds to 0.1001
    return replace(goal, value=-rounded if goal.rises else rounded)


def _name_row(row: Cell, design: Design) -> str:
    """Return a row's method and condition, such as "local_sgd(period=4) with 16 workers"."""
    method = design.name_method(row)
    condition = design.name_condition(design.get_values(row, design.condition_factors))
    return f"{method} with {condition}" if condition else method


def _has_history(run: ComparedRun, goal: Target) -> bool:
    """Return whether a run can be measured against a target. One that diverged at once needs no curve for that."""
    _, damaged = with_readable_rows([run])
    return not damaged and (run.has_blown_up or bool(_list_values(run, goal.metric)))


def _can_win(row: Cell) -> bool:
    return not row.has_blown_up and not any(has_invalid_time(run.summary) for run in row.runs)


def _has_curves(row: Cell, goal: Target) -> bool:
    return all(len(_list_values(run, goal.metric)) > FEWEST_EVALUATIONS for run in row.runs)


def _list_values(run: ComparedRun, metric: str) -> list[float]:
    """Return the values of a run's evaluations; none if its history is damaged, since a table can do without it."""
    try:
        return [row[metric] for row in run.evaluations if metric in row]
    except UserError:
        return []
