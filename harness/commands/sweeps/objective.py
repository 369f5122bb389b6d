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
from harness.settings.invocation import Invocation
from harness.settings.varied import parsed, settings_of
from harness.target import BLEW_UP, is_rising

DEFAULT = "target/time_s"
NEEDS_TARGET = (  # keys that exist only if the run and its baseline reached the target
    "target/time_s",
    "target/samples_per_s",
    "stat/epochs_to_target",
    "stat/steps_to_target",
    "stat/efficiency_ratio",
    "speedup/time_to_target",
)
_BEST_AT = {  # the metrics whose direction is known
    "maximize": r"speedup/(time_to_\w+|throughput|self|parallel_efficiency)|stat/efficiency\w+"
    r"|eval/(accuracy|acc|top[15]|f1|auc|r2|precision|recall)"
    r"|(perf|target|predicted)/\w+_per_s(_per_device)?|predicted/mfu|goodput/frac",
    "minimize": r"(train/|eval/|search/best_)loss|eval/(rmse|bits_per_character)|stat/\w+_to_target"
    r"|target/time_s|time/run_s|perf/time_per_epoch_s|predicted/step_s",
}


def check_direction(config: DictConfig, direction: object) -> None:
    """Raise a UserError if a sweeper with this direction would search for the worst value of the objective."""
    key = str(config.objective)
    right_direction = ""  # stays empty for an unknown metric, which is never refused
    for name, pattern in _BEST_AT.items():
        if re.fullmatch(pattern, key):
            right_direction = name
    if key == config.target.get("metric"):  # the target and the search must agree on what is better
        if config.target.get("mode") in ("min", "max"):
            right_direction = f"{config.target.mode}imize"
        elif is_rising(key):
            right_direction = "maximize"
    if direction is not None and right_direction and right_direction not in str(direction):  # a text, or an enum
        setting = f"hydra.sweeper.direction={getattr(direction, 'name', direction)}"
        fix = f"use hydra.sweeper.direction={right_direction}"
        raise UserError(f"{setting} would search for the worst value of objective={key}: {fix}")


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
