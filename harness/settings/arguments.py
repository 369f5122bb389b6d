"""Inspects a sweep's command line, and selects the arguments that Hydra needs to compose the sweep itself."""

from collections.abc import Sequence
from typing import Any

from hydra._internal import defaults_list
from hydra.core.override_parser.types import Override

from harness.environment.patching import patch
from harness.settings.default_problem import select_deciding_settings
from harness.settings.varied import parsed

FLAGS = ("-m", "--multirun", "hydra.mode=MULTIRUN")
RESUMES = "hydra.sweeper.resume=true"  # ends the command line of a resumed sweep

_create_defaults_list = defaults_list._create_defaults_list


def is_override(argument: str) -> bool:
    """Return whether an argument sets or deletes something, and is neither a flag nor the value of one."""
    return not argument.startswith("-") and ("=" in argument or argument.startswith("~"))


def select_last_overrides(arguments: Sequence[str]) -> list[str]:
    """Return the overrides that take effect, which are the last ones of each setting.

    >>> select_last_overrides(["-m", "++budget.epochs=2", "seed=1", "budget.epochs=1"])
    ['budget.epochs=1', 'seed=1']
    """
    last = {}
    for override in filter(is_override, arguments):
        last[override.partition("=")[0].lstrip("+~")] = override
    return list(last.values())


def list_changed_overrides(earlier: Sequence[str], later: Sequence[str]) -> list[str]:
    """Return the overrides that take effect in the later command line, and did not in the earlier one.

    >>> list_changed_overrides(["seed=0", "budget.epochs=2", "budget.epochs=1"], ["seed=0", "budget.epochs=2"])
    ['budget.epochs=2']
    """
    in_effect = select_last_overrides(earlier)
    return [override for override in select_last_overrides(later) if override not in in_effect]


def read_setting_key(override: str) -> str:
    """Return the dotted key of the settings that an override changes.

    >>> read_setting_key("++seed=1"), read_setting_key("algorithm/optimizer=adam"), read_setting_key("a/b@a.c=d")
    ('seed', 'algorithm.optimizer', 'a.c')
    """
    return override.partition("=")[0].lstrip("+~").rpartition("@")[2].replace("/", ".")


def select_options(arguments: Sequence[str]) -> list[str]:
    """Return the arguments that may decide a run's algorithm, hardware and problem.

    A setting that may decide the default problem gets a form that composes with any options.

    >>> select_options(["--config-dir", "study", "algorithm=ddp", "algorithm/optimizer=adam", "seed=1", "problem.l2=1"])
    ['--config-dir', 'study', 'algorithm=ddp', '++problem.l2=null']
    """
    selected = []
    for argument in arguments:
        key = read_setting_key(argument)
        if not is_override(argument) or key == "hydra.searchpath" or ("." not in key and key != "seed"):
            selected.append(argument)
            continue
        for setting in select_deciding_settings([argument]):
            selected.append(f"++{setting}" if "=" in setting else f"++{setting}=null")
    return selected


def is_sweep(arguments: Sequence[str]) -> bool:
    """Return whether a command line asks for several runs."""
    return any(flag in arguments for flag in FLAGS)


def of_hydra(override: str) -> bool:
    """Return whether an override is one of Hydra's own settings.

    >>> of_hydra("hydra/launcher=joblib"), of_hydra("+hydra.job.env_set.A=1"), of_hydra("hardware=cpu")
    (True, True, False)
    """
    return override.lstrip("+~").startswith(("hydra.", "hydra/"))


def without_settings_of_swept(arguments: Sequence[str]) -> list[str]:
    """Return the arguments without settings that exist only for some values of a swept choice.

    Before it starts jobs, Hydra composes one configuration for the sweep itself. That has the default of each swept
    choice, which may lack such a setting. `harness.commands.run.callbacks` adds the arguments back for each job.

    >>> without_settings_of_swept(["-m", "algorithm=ddp,fsdp", "algorithm.linear_scaling=true", "budget.steps=1"])
    ['-m', 'algorithm=ddp,fsdp', 'budget.steps=1']
    """
    run_arguments = [argument for argument in filter(is_override, arguments) if not of_hydra(argument)]
    overrides = dict(zip(run_arguments, parsed(run_arguments), strict=True))
    varied = {_locate_settings(override) for override in overrides.values() if override.is_sweep_override()}
    if "algorithm" in varied or RESUMES in arguments:
        varied.add("problem")  # the default problem depends on the algorithm, and on the sweep's finished jobs
    varied_prefixes = tuple(f"{choice}." for choice in varied)
    # The file of an experiment or a sweep may vary any choice.
    varies_any = any(override.key_or_group in ("experiment", "sweep") for override in overrides.values())

    def depends_on_choice(override: Override) -> bool:
        place = override.key_or_group.replace("/", ".")
        return "." in place and (varies_any or place.startswith(varied_prefixes))

    left_out = {argument for argument, override in overrides.items() if depends_on_choice(override)}
    return [argument for argument in arguments if argument not in left_out]


def leave_presets_to_jobs() -> None:
    """Let the sweep's own configuration ignore a file's `override` of a group that it lacks. Each job still checks it.

    With `algorithm=ddp,diloco`, Hydra composes the sweep with the default algorithm, which has no algorithm/optimizer.
    """
    patch(defaults_list, "_create_defaults_list", _create_lenient_defaults)


def _create_lenient_defaults(
    repo: Any, config_name: str | None, overrides: defaults_list.Overrides, prepend_hydra: bool, skip_missing: bool
) -> Any:
    """Create Hydra's defaults list. For a sweep, mark the overrides in files as used, so that Hydra refuses none."""
    defaults = _create_defaults_list(repo, config_name, overrides, prepend_hydra, skip_missing)
    if skip_missing:  # Hydra sets this for a sweep, and not for its jobs
        for metadata in overrides.override_metadata.values():
            metadata.used = metadata.used or not metadata.external_override
    return defaults


def _locate_settings(choice: Override) -> str:
    """Return the path of a choice's settings in the configuration, such as "algorithm.outer"."""
    return (choice.package or choice.key_or_group).replace("/", ".")
