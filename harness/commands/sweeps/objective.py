"""The number that a run returns to a sweeper that searches for the best settings, such as Optuna's."""

import difflib
import math
import re
from numbers import Real
from pathlib import Path

from omegaconf import DictConfig, OmegaConf

from harness.commands.sweeps.saved import list_params
from harness.errors import UserError
from harness.records.metrics import Summary
from harness.settings.arguments import read_setting_key
from harness.settings.defaults import Defaults
from harness.settings.from_environment import as_written
from harness.settings.invocation import Invocation
from harness.settings.varied import parsed, settings_of
from harness.target import BLEW_UP, get_built_in_mode

DEFAULT = "target/time_s"
NEEDS_TARGET = (  # keys that exist only if the run and its baseline reached the target
    "target/time_s",
    "target/samples_per_s",
    "stat/epochs_to_target",
    "stat/steps_to_target",
    "stat/efficiency_ratio",
    "speedup/time_to_target",
)
_DIRECTION = "hydra.sweeper.direction"
_BEST_AT = {  # the directions of the summary's own keys
    "max": r"speedup/(time_to_\w+|throughput|self|parallel_efficiency)|stat/efficiency\w+"
    r"|(perf|target|predicted)/\w+_per_s(_per_device)?|predicted/mfu|goodput/frac",
    "min": r"search/best_loss|stat/\w+_to_target|target/time_s|time/run_s|perf/time_per_epoch_s|predicted/step_s",
}


def check_direction(config: DictConfig, invocation: Invocation) -> None:
    """Raise a UserError if a sweeper would search for the worst value of the objective, or nobody knows its best."""
    direction = invocation.direction  # a text, or an enum
    if direction is None:
        return
    key = str(config.objective)
    mode = next((name for name, pattern in _BEST_AT.items() if re.fullmatch(pattern, key)), get_built_in_mode(key))
    if key == config.target.get("metric") and config.target.get("mode") in ("min", "max"):
        mode = config.target.mode  # the target and the search must agree on what is better
    if mode is not None and f"{mode}imize" not in str(direction):
        setting = f"{_DIRECTION}={getattr(direction, 'name', direction)}"
        raise UserError(f"{setting} would search for the worst value of objective={key}: use {_DIRECTION}={mode}imize")
    is_users_metric = mode is None and key.startswith(("train/", "eval/"))
    if is_users_metric and "maximize" not in str(direction) and not _is_direction_given(config, invocation):
        fix = f"set {_DIRECTION}=minimize or {_DIRECTION}=maximize"
        raise UserError(f"objective={key} does not state whether it should fall or rise: {fix}")


def _is_direction_given(config: DictConfig, invocation: Invocation) -> bool:
    """Return whether the user has typed or written the sweeper's direction. Optuna minimises by default."""
    is_typed = _DIRECTION in map(read_setting_key, as_written(invocation.hydra.overrides.hydra))
    has_own_sweeper = invocation.choices.get("hydra/sweeper") != "optuna"
    return is_typed or has_own_sweeper or Defaults(config, invocation).is_chosen(_DIRECTION)


def discard_empty_search(sweep: DictConfig, has_finished_jobs: bool) -> str:
    """Delete Optuna's answer if all trials have the worst objective, and return the error; "" if it has an answer."""
    file = Path(sweep.hydra.sweep.dir, "optimization_results.yaml")
    if not file.is_file() or math.isfinite(OmegaConf.select(OmegaConf.load(file), "best_value", default=0)):
        return ""
    file.unlink()  # the file would name the first trial as the best
    if not has_finished_jobs or sweep.get("objective", DEFAULT) not in NEEDS_TARGET:
        return "every trial has failed or blown up, so Optuna has no best settings: see the lines of the jobs"
    overrides = [*list_params(sweep.hydra.sweeper.get("params")), *Invocation(sweep).overrides]
    typed_settings = settings_of(parsed(overrides))
    larger = []
    for key in ("budget.epochs", "budget.steps", "budget.tokens", "budget.rounds", "budget.seconds"):
        limit = typed_settings.get(key, OmegaConf.select(sweep, key))
        if isinstance(limit, int | float):
            larger.append(f"{key}={4 * limit}")
    fix = f"use a larger budget, such as {' '.join(larger) or 'budget.epochs=4000'}, or objective=train/loss"
    return f"no trial has reached the target, so Optuna has no best settings: {fix}"


def read_objective(summary: Summary, key: str) -> float:
    """Return a number of the run's summary, or the worst possible one if the run missed its target or blew up.

    Raises:
        UserError: if the summary has no such number; the message names similar ones.
    """
    if BLEW_UP in summary and not key.startswith(("train/", "eval/")):  # only the losses of such a run remain valid
        return get_worst_objective()
    value = summary.get(key)
    if isinstance(value, Real) and math.isfinite(value):
        return float(value)
    if value is None and key in NEEDS_TARGET:
        if summary.get("target/reached") is False or Invocation.current().direction is None:  # None: not a search
            return get_worst_objective()
        needs = "a baseline that reaches the target" if "target/reached" in summary else "a target.loss"
        raise UserError(f"objective={key} needs {needs}, and this run has none: set one, or use objective=train/loss")
    numbers = [name for name, metric in summary.items() if isinstance(metric, Real)]
    near = difflib.get_close_matches(key, numbers, n=3, cutoff=0.5) or sorted(numbers)
    fault = "is not in the summary of this run" if value is None else "is no number"
    raise UserError(f"objective={key} {fault}: use {', '.join(near)}")


def get_worst_objective() -> float:
    """Return the worst objective: infinity, or minus infinity for a sweeper that maximises."""
    return -math.inf if "maximize" in str(Invocation.current().direction) else math.inf
