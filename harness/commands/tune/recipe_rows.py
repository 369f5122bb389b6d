"""Chooses the rows of a tuning that measures a recipe, and refuses rows that cannot give one."""

import os
from collections.abc import Callable, Sequence
from pathlib import Path

from harness.commands.tune.cases import WORKERS, TuningRow
from harness.commands.tune.study import grouped
from harness.errors import UserError, require
from harness.runner.advice.tune_command import format_recipe_command, has_constant_schedule, list_recipe_settings
from harness.runner.baselines.setups import make_matching_baseline
from harness.runner.defaults.batch import averages_every_step
from harness.runner.setup import Setup
from harness.terminal.calls import describe_call, find_changes, is_python_caller
from harness.tuning.critical_batch import FEWEST_BATCHES
from harness.tuning.trials import BATCH

FACTOR = 4  # the factor between two default batches


def add_recipe_settings(
    settings: Sequence[str], make_rows: Callable[[Sequence[str]], Sequence[TuningRow]]
) -> list[str]:
    """Return the typed settings, with `all_reduce` and three batches on one worker wherever they leave that open.

    One worker computes the same steps as many workers with its global batch, and is the cheapest to train.
    """
    keys = {setting.lstrip("+").partition("=")[0] for setting in settings}
    completed = list(settings) if "algorithm" in keys else ["algorithm=all_reduce", *settings]
    if WORKERS in keys:
        return completed
    completed.append(f"{WORKERS}=1")
    if BATCH in keys:
        return completed
    problem = make_rows(completed)[0].setup.problem
    return [*completed, format_batches(choose_batches(problem.minibatch_size, problem.num_samples))]


def choose_batches(minibatch_size: int, num_samples: int) -> list[int]:
    """Return three batches that start at the problem's own, or lower if the last would exceed half of the samples.

    Raises:
        UserError: if the training set is too small for three batches.

    >>> choose_batches(32, 60_000), choose_batches(32, 120)
    ([32, 128, 512], [2, 8, 32])
    """
    span = FACTOR ** (FEWEST_BATCHES - 1)
    rule = f"must have at least {2 * span} samples for --recipe, unless {BATCH} lists {FEWEST_BATCHES} batches"
    require(num_samples >= 2 * span, "the training set", rule, num_samples)
    smallest = minibatch_size
    while 2 * span * smallest > num_samples:
        smallest //= 2
    return [smallest * FACTOR**power for power in range(FEWEST_BATCHES)]


def format_batches(batches: Sequence[int]) -> str:
    """Return the override that gives a tuning a row for each of some batches."""
    return f"{BATCH}={','.join(map(str, batches))}"


def format_command(row: TuningRow, added: Sequence[str] = ()) -> str:
    """Return the command or the call in Python that measures a recipe for a row's problem, with added overrides."""
    case = row.case
    if is_python_caller():
        taken = row.setup.taken_from.list_overrides() if row.setup.taken_from else []
        in_call = [override for override in case.overrides if override not in taken]  # the caller has not passed those
        changes = find_changes(in_call, [*list_recipe_settings(row.setup, case.hidden), *added])
        return describe_call("tune", changes["settings"], changes["dropped"], "recipe=True")
    command = format_recipe_command(row.setup, [case.config_dir] if case.config_dir else [], case.hidden)
    return " ".join([command, *added])


def is_large_batch_training(setup: Setup) -> bool:
    """Return whether a run takes the steps of sequential training with its global batch, at the typed rate."""
    algorithm = setup.algorithm
    return averages_every_step(algorithm) and algorithm.is_sgd and not algorithm.known_settings.linear_scaling


def check_recipe_rows(rows: Sequence[TuningRow], folder: Path) -> None:
    """Refuse a tuning that cannot give each of its problems a recipe in a folder.

    Raises:
        UserError: with the command that would give a recipe, or if the folder cannot be written.
    """
    for contest in grouped(rows, lambda row: row.contest):
        useful = [row for row in contest if is_large_batch_training(row.setup)]
        for row in useful:
            _check_schedule(row)
        _check_batches([row.setup for row in useful], format_command(contest[0]))
    existing = next(path for path in (folder, *folder.absolute().parents) if path.exists())
    if not (existing.is_dir() and os.access(existing, os.W_OK)):
        fix = "name a folder that you may write with --config-dir"
        raise UserError(f"--recipe adds a file to {folder}, and {existing} cannot be written: {fix}")


def _check_schedule(row: TuningRow) -> None:
    if not has_constant_schedule(row.setup):
        rule = "--recipe needs trials with a constant learning rate, and those of this tuning have a schedule"
        raise UserError(f"{rule}: use {format_command(row)}")


def _check_batches(setups: Sequence[Setup], command: str) -> None:
    """Refuse rows of which no optimizer has enough global batches."""
    batches_by_optimizer: dict[str, set[int]] = {}
    for setup in setups:
        optimizer = make_matching_baseline(setup).algorithm.known_settings.optimizer
        batches_by_optimizer.setdefault(repr(optimizer), set()).add(setup.step_samples)
    batches = sorted(max(batches_by_optimizer.values(), key=len, default=()))
    if len(batches) < FEWEST_BATCHES:
        present = f"only {' and '.join(map(str, batches))}" if batches else "none"
        raise UserError(
            f"--recipe needs {FEWEST_BATCHES} global batches of plain all_reduce, and this tuning has {present}: "
            f"use {command}"
        )
