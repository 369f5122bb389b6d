"""Checks the settings of a command's sweeper and launcher before Hydra starts. It imports nothing heavy.

Hydra builds the sweeper and the launcher before it picks among swept options, so these options cannot configure them.
A sweep is refused only if that would change which jobs run, where they run, or what runs beside a timed job.
"""

import itertools
import shlex
from collections.abc import Container, Mapping, Sequence
from contextlib import suppress
from typing import Any

from hydra.core.override_parser.overrides_parser import OverridesParser
from hydra.types import RunMode
from omegaconf import DictConfig, OmegaConf

from harness.commands.sweeps.saved import KEY, list_params, list_task_overrides
from harness.errors import UserError
from harness.settings.arguments import without_settings_of_swept
from harness.settings.invocation import Invocation
from harness.settings.mistakes import MISTAKES
from harness.settings.outside_hydra import load_command
from harness.settings.users_files import list_values
from harness.settings.varied import expand_values, parsed, settings_of
from harness.terminal.calls import choose_wording
from harness.terminal.commands import typed
lazy from harness.commands.sweeps.objective import DEFAULT, check_direction  # only searches need it

_SPEED_SETTINGS = ("n_jobs", "max_batch_size", "train_once")  # these settings of our sweeper change no job's result
_LAUNCHER = "hydra.launcher._target_"
_SWEEPER = "hydra.sweeper._target_"


def check_sweeper_settings(arguments: Sequence[str]) -> None:
    """Raise a UserError if a sweep would ignore settings of its options, or search for the worst objective."""
    arguments = [word for word in arguments if not word.startswith((KEY, "hydra.sweep.dir="))]
    shared = [*without_settings_of_swept(arguments), *(word for word in arguments if word.startswith("target."))]
    typed_keys = settings_of(parsed(list_task_overrides(arguments))).keys()
    try:
        loader, sweep = load_command(shared, RunMode.MULTIRUN)
        params = [word for word in list_params(sweep.hydra.sweeper.get("params")) if _get_key(word) not in typed_keys]
        overrides = OverridesParser.create(loader).parse_overrides([*params, *list_task_overrides(shared)])
    except (*MISTAKES, ValueError):  # the sweep reports these mistakes
        return
    in_effect = _read_settings(sweep)  # the sweeper and the launcher as Hydra builds them, with each group's default
    groups_to_split = {}  # by swept group, its choices, if one of them sets something else; each needs its own command
    for override in overrides:
        if not override.is_discrete_sweep() or not loader.get_group_options(override.key_or_group):
            continue  # it does not sweep the options of a config group
        group = override.get_key_element()
        choices = [f"{group}={option}" for option in expand_values(override)]
        for choice in choices:
            if ignored := _find_ignored_setting([*shared, choice], in_effect, typed_keys):
                reason = f"{choice} sets {ignored}, which Hydra ignores if {group} has several values"
                groups_to_split[group] = choices
    if groups_to_split:
        common = [word for word in arguments if word.partition("=")[0] not in groups_to_split]
        lines = [f"{reason}: run these commands instead"]
        for combination in itertools.product(*groups_to_split.values()):
            lines.append(choose_wording(f"{typed('run')} {shlex.join([*common, *combination])}", "sweep", combination))
        raise UserError("\n  ".join(lines))
    # A swept option may replace the default objective, and then each job checks its own.
    if sweep.hydra.sweeper.get("direction") and sweep.get("objective", DEFAULT) != DEFAULT:
        check_direction(sweep, Invocation(sweep))


def _find_ignored_setting(arguments: Sequence[str], in_effect: Mapping[str, Any], typed_keys: Container[str]) -> str:
    """Return "key=value" for a setting of the sweeper or launcher that a job changes and nobody has typed; else ""."""
    with suppress(*MISTAKES):  # the job reports these mistakes
        wanted = _read_settings(load_command(arguments, RunMode.MULTIRUN)[1])
        harmless = _list_harmless_prefixes(wanted, in_effect)
        for key, value in wanted.items():
            if key.startswith(harmless):
                continue
            swept_key = _get_key(key.partition(".params.")[2])  # "seed" for hydra.sweeper.params.seed; else ""
            if value != in_effect.get(key) and swept_key not in typed_keys:  # typed values replace those in `params`
                return f"{key}={value}"
    return ""


def _list_harmless_prefixes(wanted: Mapping[str, Any], in_effect: Mapping[str, Any]) -> tuple[str, ...]:
    """Return the beginnings of the keys that a job may set without effect, since the results are the same anyway."""
    prefixes = []
    if wanted[_LAUNCHER].endswith(".JoblibLauncher"):
        # The basic launcher uses only this machine too, and runs nothing beside a timed job.
        is_basic = in_effect[_LAUNCHER].endswith(".BasicLauncher")
        is_parallel_anyway = in_effect[_LAUNCHER] == wanted[_LAUNCHER] and wanted["hydra.launcher.n_jobs"] != 1
        if is_basic or is_parallel_anyway:
            prefixes.append("hydra.launcher.")
    # Both sweepers run every combination of values.
    if wanted[_SWEEPER].endswith(".BasicSweeper") and in_effect[_SWEEPER].endswith(".TwinclockSweeper"):
        prefixes += [_SWEEPER, "hydra.sweeper.max_batch_size"]
    return tuple(prefixes)


def _get_key(override: str) -> str:
    return override.partition("=")[0].lstrip("+")


def _read_settings(config: DictConfig) -> dict[str, Any]:
    """Return the settings of the sweeper and the launcher as they are written, by their dotted keys."""
    sweeper: Any = OmegaConf.to_container(config.hydra.sweeper)
    if sweeper["_target_"].endswith(".TwinclockSweeper"):
        sweeper = {name: value for name, value in sweeper.items() if name not in _SPEED_SETTINGS}
    return dict(list_values({"sweeper": sweeper, "launcher": OmegaConf.to_container(config.hydra.launcher)}, "hydra"))
