"""Chooses a target for a table whose runs have none, so that they are ranked by what they learn in a given time.

The target is the worst final loss of the best rows: the better half of the rows, and at least two. So one poor row
cannot make the target trivial, and the winner has a rival that reaches it too. A row is also among the best if it ends
below the halfway loss of the better half's last row. Otherwise a fast row that learns almost as much would just miss.

A row counts with its worst seed. Rows that differ only in their machine or network count once, so that a twin does not
move the target. A row does not count if its loss has hardly fallen, if it has too few evaluations, or if it cannot win.
If no row is left, the table is ranked by throughput.
"""

import math
from collections.abc import Sequence
from decimal import ROUND_CEILING, Context

from harness.compare.grouping.cells import Cell, cells
from harness.compare.reading.run import Run
from harness.compare.reading.runs import with_readable_rows
from harness.compare.reading.targets import summarize_at
from harness.errors import UserError
from harness.target import LOSS, Target
from harness.terminal.caveats import has_invalid_time

LEAST_FALL = 0.01  # a loss has hardly fallen if it has lost no more than this fraction of its initial value
FEWEST_EVALUATIONS = 4  # a curve needs this number of evaluations after that of the initial model
DIGITS = 4  # the target is rounded up to the digits that are printed, so that `--target` can repeat it
ALIKE = 0.01  # runs learn alike if their final losses differ by at most this fraction of the fall from the initial loss
ROUNDING = 1e-6  # they also do if their final losses differ by at most this fraction, as float32's rounding may cause


def choose_target(runs: Sequence[Run]) -> list[Run]:
    """Return a table's runs, measured against a target chosen for them if possible, and with a `target_reason`."""
    if not any(LOSS in run.summary for run in runs):  # fake tensors have no loss
        return list(runs)
    rows = cells(runs)
    obstacle = _find_obstacle(runs, rows)
    if obstacle:
        return [run.changed(target_reason=f"no target was set, and {obstacle}") for run in runs]
    counted = [row for row in rows if _can_win(row) and _has_curves(row) and _has_learned(row)]
    target = Target(_choose_level(counted))
    reason = f"no target was set, so this is {_describe_level(target, counted, len(rows))}"
    return [run.changed(summary=summarize_at(run, target), target_reason=reason) for run in runs]


def learn_differently(first: Cell, second: Cell) -> bool:
    """Return whether two cells end with different losses, with a seed that both have if there is one."""
    pairs: list[tuple[Run, Run]] = []
    for run in first.runs:
        pairs += [(run, other) for other in second.runs if run.repetition == other.repetition]
    pairs = pairs or [(first.first_run, second.first_run)]
    return not all(_end_alike(run, other) for run, other in pairs)


def _end_alike(run: Run, other: Run) -> bool:
    if LOSS not in run.summary or LOSS not in other.summary:
        return False
    loss = run.summary[LOSS]
    losses = _list_losses(run)
    initial = losses[0] if losses else loss
    return math.isclose(loss, other.summary[LOSS], rel_tol=ROUNDING, abs_tol=ALIKE * abs(initial - loss))


def _find_obstacle(runs: Sequence[Run], rows: Sequence[Cell]) -> str:
    """Return why a table cannot take a target; "" if it can."""
    if not all(map(_has_history, runs)):
        return f"a run has no curve of {LOSS}"
    valid = [row for row in rows if _can_win(row)]
    if not valid:
        return "no row has a valid result"
    learners = [row for row in valid if _has_learned(row)]
    if not learners:
        return "the loss has hardly fallen"
    if not any(map(_has_curves, learners)):
        return "there are too few evaluations to choose one"
    return ""


def _choose_level(rows: Sequence[Cell]) -> float:
    """Return the worst final loss of the best rows, rounded up. The top of this file says which rows are the best."""
    # Rows that differ only in their machine have the same `settings_id`s. The sort leaves the worst of them here.
    row_by_training: dict[frozenset[str], Cell] = {}
    for row in sorted(rows, key=_find_final_loss):
        row_by_training[frozenset(run.settings_id for run in row.runs)] = row
    ordered = sorted(row_by_training.values(), key=_find_final_loss)
    better_half = ordered[: max(2, len(ordered) // 2)]
    limit = _find_halfway_loss(better_half[-1])
    level = max(loss for loss in map(_find_final_loss, rows) if loss <= limit)
    rounding_up = Context(prec=DIGITS, rounding=ROUND_CEILING)
    return float(rounding_up.create_decimal(repr(level)))  # without `repr`, 0.1 is 0.1000...055 and rounds to 0.1001


def _describe_level(target: Target, counted: Sequence[Cell], num_rows: int) -> str:
    """Return words that tell which rows the target was taken from, such as "the row's final loss"."""
    num_better = sum(target.gap({LOSS: _find_final_loss(row)}) <= 0 for row in counted)  # they end at or below it
    if num_rows == 1:
        return "the row's final loss"
    if num_better == 1:
        return "the final loss of the only row that counts"
    if num_better == num_rows:
        return f"the worst final loss of the {num_rows} rows"
    return f"the worst final loss of the {num_better} best rows"


def _has_history(run: Run) -> bool:
    """Return whether a run can be measured against a target. One that diverged at once needs no loss for that."""
    _, damaged = with_readable_rows([run])
    return not damaged and (run.has_blown_up or bool(_list_losses(run)))


def _can_win(row: Cell) -> bool:
    return not row.has_blown_up and not any(has_invalid_time(run.summary) for run in row.runs)


def _has_curves(row: Cell) -> bool:
    return all(len(_list_losses(run)) > FEWEST_EVALUATIONS for run in row.runs)


def _has_learned(row: Cell) -> bool:
    curves = map(_list_losses, row.runs)
    return all(losses[0] - losses[-1] > LEAST_FALL * abs(losses[0]) for losses in curves)


def _find_final_loss(row: Cell) -> float:
    """Return the final loss of a row's worst seed."""
    return max(_list_losses(run)[-1] for run in row.runs)


def _find_halfway_loss(row: Cell) -> float:
    """Return the highest loss in the second half of a row's runs."""
    losses = []
    for run in row.runs:
        curve = [evaluation for evaluation in run.evaluations if LOSS in evaluation]
        half = curve[-1]["progress/sample"] / 2
        losses += [evaluation[LOSS] for evaluation in curve if evaluation["progress/sample"] >= half]
    return max(losses)


def _list_losses(run: Run) -> list[float]:
    """Return the losses of a run's evaluations; none if its history is damaged, since a table can do without it."""
    try:
        return [row[LOSS] for row in run.evaluations if LOSS in row]
    except UserError:
        return []
