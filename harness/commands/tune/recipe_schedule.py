"""Measures a recipe with a constant learning rate, whichever schedule the user trains with.

A recipe gives each run another number of steps, and the best rate of a schedule depends on that number.
"""

from collections.abc import Callable, Sequence
from contextlib import suppress

from harness.commands.tune.cases import TuningRow
from harness.commands.tune.recipe_rows import is_large_batch_training
from harness.errors import UserError
from harness.runner.advice.tune_command import get_key, has_constant_schedule, is_inside
from harness.runner.defaults.baseline import CONSTANT

SCHEDULE = "algorithm.schedule"
WITHOUT_SCHEDULE = (
    "the recipe is measured with a constant learning rate in place of your schedule. If you add the schedule to a run, "
    "it multiplies the recipe's rate, and its decay may need a larger budget.epochs. To find the best rate for the "
    "schedule itself, tune without --recipe"
)


def list_scheduled_rows(rows: Sequence[TuningRow]) -> list[TuningRow]:
    """Return the rows that a recipe would be measured on, and whose learning rate is not constant."""
    return [row for row in rows if is_large_batch_training(row.setup) and not has_constant_schedule(row.setup)]


def replace_schedule(
    settings: Sequence[str], row: TuningRow, make_rows: Callable[[Sequence[str]], Sequence[TuningRow]]
) -> list[str]:
    """Return a tuning's overrides with a constant schedule, which keeps the warmup of a row's schedule."""
    schedule = row.setup.algorithm.known_settings.schedule
    unscheduled = [setting for setting in settings if not is_inside(get_key(setting), (SCHEDULE,))]
    warmup = schedule if schedule and schedule.warmup_epochs else CONSTANT  # `CONSTANT` has no warmup
    with_constant_file = [*unscheduled, "algorithm/schedule=constant"]
    if warmup.warmup_epochs:
        with_constant_file.append(f"{SCHEDULE}.warmup_epochs={warmup.warmup_epochs}")
        with_constant_file.append(f"{SCHEDULE}.warmup_start={warmup.warmup_start}")
    with suppress(UserError):  # if these overrides are refused, the longer ones below are used
        if not list_scheduled_rows(make_rows(with_constant_file)):
            return with_constant_file
    # Choosing constant.yaml was not enough: Hydra merges into it what a preset or the algorithm's file says about the
    # schedule. So delete the whole section with "~", and add a new one with "+".
    class_path = f"{type(CONSTANT).__module__}.{type(CONSTANT).__name__}"
    values = f"_target_:{class_path},warmup_epochs:{warmup.warmup_epochs},warmup_start:{warmup.warmup_start}"
    return [*unscheduled, f"~{SCHEDULE}", f"+{SCHEDULE}={{{values}}}"]
