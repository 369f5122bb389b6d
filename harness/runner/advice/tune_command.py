"""Says whether a run's baseline was tuned, and gives the commands that tune it and measure a recipe for its problem."""

import shlex
from collections.abc import Sequence
from pathlib import Path

from algorithms.parts.optimizers.schedules import Constant
from harness.records.metrics import Summary
from harness.runner.advice.remedies import merge_overrides
from harness.runner.baselines.setups import FOUND, make_baseline
from harness.runner.checks.budget import why_length_matters
from harness.runner.checks.streams import lacks_length
from harness.runner.defaults.recipe import build_recipe_optimizer, get_recipe
from harness.runner.rates.running import why_not_tunable
from harness.runner.setup import Setup
from harness.settings.folders import folders, shown
from harness.terminal.calls import CHOSEN_BY_TUNING, TUNE, find_changes
from harness.terminal.commands import typed

# A recipe, which is a problem's best sequential training, is measured on one worker. So its command drops the run's
# overrides of the settings in `_PARALLEL_KEYS`, except those in `_STEP_KEYS`, which matter on one worker too.
_WORKER_KEYS = ("hardware.num_workers", "hardware.stragglers", "hardware.deaths")
_PARALLEL_KEYS = ("algorithm", "data", "seed", "evaluate_replicas", *_WORKER_KEYS)
_WARMUP_KEYS = ("algorithm.schedule.warmup_epochs", "algorithm.schedule.warmup_start")
_GRADIENT_KEYS = ("algorithm.max_grad_norm", "algorithm.autocast", "algorithm.accumulate")
_STEP_KEYS = ("algorithm.optimizer", *_GRADIENT_KEYS, *_WARMUP_KEYS)


def summarize_tuning(setup: Setup) -> Summary:
    """Return summary entries that say whether the baseline is tuned and, if not, the command that tunes it."""
    if setup.settings.baseline == "tuned":
        return {"speedup/baseline_tuned": True}
    is_baseline_automatic = setup.settings.baseline in FOUND  # it is not named by its id, or turned off
    if not is_baseline_automatic or why_not_tunable(setup):
        return {}
    _built_in, *users_folders = folders(setup.invocation.arguments)  # a tuning takes no hydra.searchpath
    config_dirs = list(map(str, users_folders))
    entries: Summary = {"speedup/baseline_tuned": False}
    entries["speedup/tune_command"] = _format_command(config_dirs, _list_tuning_settings(setup))
    entries[TUNE] = _find_tuning_changes(setup)  # the overrides that this command adds to the run's, or drops
    if has_measured_baseline(setup):
        entries["speedup/baseline_from_recipe"] = True
    if would_follow_recipe(setup):
        entries["speedup/recipe_command"] = format_recipe_command(setup, config_dirs)
    return entries


def has_measured_baseline(setup: Setup) -> bool:
    """Return whether a run's baseline has the settings that `twinclock tune --recipe` has measured as the best."""
    recipe = get_recipe(setup)
    if recipe is None or recipe.tuned_rates is None:
        return False
    baseline = make_baseline(setup)
    algorithm = baseline.algorithm
    measured = (recipe.learning_rate, recipe.batch_size or setup.problem.minibatch_size, build_recipe_optimizer(setup))
    settings = (algorithm.learning_rate, algorithm.batch_size, algorithm.known_settings.optimizer)
    return settings == measured and has_constant_schedule(baseline)


def would_follow_recipe(setup: Setup) -> bool:
    """Return whether a run's problem has no recipe yet, and the run would take its learning rate from a new one."""
    has_typed_rate = "algorithm.learning_rate" in map(get_key, setup.invocation.overrides)
    return get_recipe(setup) is None and has_constant_schedule(setup) and not has_typed_rate


def has_constant_schedule(setup: Setup) -> bool:
    """Return whether a run's learning rate is constant after its warmup."""
    schedule = setup.algorithm.known_settings.schedule
    return schedule is None or type(schedule) is Constant


def format_recipe_command(setup: Setup, config_dirs: Sequence[str], hidden: Sequence[str] = ()) -> str:
    """Return the command that measures a recipe for a run's problem, target and optimizer, on its hardware.

    Args:
        hidden: the run's overrides that the user has not typed.
    """
    return _format_command(config_dirs, ["--recipe", *list_recipe_settings(setup, hidden)])


def list_recipe_settings(setup: Setup, hidden: Sequence[str]) -> list[str]:
    """Return the overrides of the tuning that measures a recipe for a run, without those that are `hidden`."""
    settings = [word for word in _list_tuning_settings(setup) if is_kept_for_recipe(word) and word not in hidden]
    optimizer = setup.invocation.choices.get("algorithm/optimizer") or "sgd"
    if optimizer != "sgd" and f"algorithm/optimizer={optimizer}" not in settings:  # the algorithm's file has chosen it
        settings.insert(0, f"algorithm/optimizer={optimizer}")
    if "problem" not in map(get_key, settings):  # the default problem depends on the algorithm
        settings.insert(0, f"problem={setup.choices['problem']}")
    return settings


def is_kept_for_recipe(override: str) -> bool:
    """Return whether an override of a run also belongs to the measurement of its problem's recipe.

    >>> is_kept_for_recipe("algorithm/optimizer=adam"), is_kept_for_recipe("algorithm.period=4")
    (True, False)
    """
    key = get_key(override)
    return is_inside(key, _STEP_KEYS) or not is_inside(key, _PARALLEL_KEYS)


def get_key(override: str) -> str:
    """Return the setting or the group that an override names, with dots in place of slashes."""
    return override.partition("=")[0].lstrip("+~").replace("/", ".")


def is_inside(key: str, places: tuple[str, ...]) -> bool:
    """Return whether a dotted key is one of `places`, or lies below one, as `budget.epochs` lies below `budget`."""
    return any(f"{key}.".startswith(f"{place}.") for place in places)


def _list_tuning_settings(setup: Setup) -> list[str]:
    """Return a run's overrides without those that a tuning chooses by itself."""
    # A tuning sets the length of its trials, unless the schedule depends on the budget, or the target is taken from it.
    takes_target = setup.settings.target.level is None and setup.settings.budget.limits_samples
    keeps_length = takes_target or bool(why_length_matters(setup))
    budget = ("budget.seconds", "budget.until_target") if keeps_length else ("budget.",)
    left_out = (*budget, "baseline=", "resume=", "sweep=", "checkpoint.", "faults.", "faults/")
    overrides = merge_overrides(setup.invocation.overrides, [])  # without what resumes or replays an earlier run
    settings = [override for override in overrides if not override.lstrip("+").startswith(left_out)]
    if lacks_length(setup) and not keeps_length:  # a stream of unknown length would refuse the default budget
        settings.append("budget.until_target=true")
    return [*settings, *setup.invocation.slurm_overrides]


def _find_tuning_changes(setup: Setup) -> dict[str, list[str]]:
    """Return how the settings of a tuning differ from those of a run, or of the sweep to which the run belongs."""
    varied = setup.invocation.varied if setup.invocation.is_job else {}
    left_out = [key for key in CHOSEN_BY_TUNING if key in varied]
    settings = [word for word in _list_tuning_settings(setup) if get_key(word) not in left_out]
    return find_changes([*setup.invocation.overrides, *setup.invocation.slurm_overrides], settings)


def _format_command(config_dirs: Sequence[str], arguments: list[str]) -> str:
    flags = [f"--config-dir={shown(Path(folder))}" for folder in config_dirs]
    return f"{typed('tune')} {shlex.join([*flags, *arguments])}".strip()
