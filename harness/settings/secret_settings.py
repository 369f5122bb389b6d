"""Hides the secrets of each configuration that Hydra composes, and asks for those that a saved command lacks."""

import os
import re
import shlex
from collections.abc import Sequence
from typing import Any

from hydra._internal.config_loader_impl import ConfigLoaderImpl
from omegaconf import DictConfig, ListConfig, OmegaConf

from harness.environment.patching import patch
from harness.errors import UserError
from harness.records.secret_values import (
    export_secrets,
    find_secret,
    hide_arguments,
    hide_value,
    list_variables,
    mask_secrets,
    reveal_secrets,
)
from harness.settings.arguments import is_override, of_hydra, read_setting_key, select_last_overrides


def hide_in_compositions() -> None:
    """Make Hydra return our configurations without secrets, since it writes them into files before a run begins."""
    load_configuration = ConfigLoaderImpl.load_configuration

    def load(loader: ConfigLoaderImpl, *arguments: Any, **options: Any) -> DictConfig:
        config = load_configuration(loader, *arguments, **options)
        if str(OmegaConf.select(config, "hydra.callbacks.report._target_")).startswith("harness."):
            hide_secrets_(config)
        return config

    patch(ConfigLoaderImpl, "load_configuration", load)


def hide_secrets_(node: Any, key: str = "") -> None:
    """Replace the secrets in a configuration by references to environment variables, and set these variables."""
    content = node._content if isinstance(node, DictConfig | ListConfig) else None  # indexing would take milliseconds
    if isinstance(content, dict):
        for name, child in content.items():
            hide_secrets_(child, f"{key}.{name!s}")
    elif isinstance(content, list):
        for child in content:
            hide_secrets_(child, key)
    elif isinstance(node._value(), str | int):
        hidden = _hide_leaf(key, node._value())
        if hidden != node._value():
            export_secrets(hidden)
            node._val = hidden  # a part of Hydra's section is read-only


def _hide_leaf(key: str, value: str | int) -> Any:
    if not isinstance(value, str) or not key.startswith(".hydra."):
        return hide_value(key, value)
    if key.startswith(".hydra.overrides."):
        return hide_arguments([value])[0]
    if key.startswith(".hydra.sweeper.params."):  # the value is that of an override, and may list several choices
        name = key.removeprefix(".hydra.sweeper.params.")
        return hide_arguments([f"{name}={value}"])[0].partition("=")[2]
    if key == ".hydra.job.override_dirname":  # Hydra has joined the overrides with commas
        return ",".join(hide_arguments(re.split(r",(?=[+~]*[\w./@]+=)", value)))
    return hide_value(key, value)


def take_secrets(saved: Sequence[str], given: Sequence[str]) -> list[str]:
    """Give a saved command the secrets that are typed beside `resume=`, whose values may be new.

    Returns:
        the given arguments, in which such overrides are spelled as they were saved. They are left out if no other
        setting is given, so that they do not count as another command.
    """
    given = hide_arguments(given)
    by_form = {}
    for override in filter(list_variables, saved):
        by_form[_mask(override)] = override
        by_form[_mask(reveal_secrets(override))] = override  # an earlier release may have hidden what is no secret
    arguments = []
    for argument in given:
        earlier = by_form.get(_mask(argument), argument)
        for old, new in zip(list_variables(earlier), list_variables(argument), strict=False):
            if (secret := find_secret(new)) is not None:
                os.environ[old] = secret
        arguments.append(earlier)
    others = [argument for argument in arguments if argument not in by_form.values()]
    return arguments if has_settings(others) else others


def has_settings(arguments: Sequence[str]) -> bool:
    """Return whether a command line has an override of its runs, other than a secret or the folder of results."""
    for override in filter(is_override, arguments):
        if not (of_hydra(override) or list_variables(override) or override.startswith("runs_dir=")):
            return True
    return False


def require_secrets(arguments: Sequence[str]) -> None:
    """Put the secrets to which a command line refers into the environment.

    Raises:
        UserError: if one is unknown, since the command comes from a record, or was printed by an earlier one.
    """
    export_secrets(" ".join(arguments))
    missing = []
    for override in select_last_overrides(arguments):
        if None in map(find_secret, list_variables(override)):
            missing.append(override)
    if missing:
        keys = " and ".join(map(read_setting_key, missing))
        typed = shlex.join(mask_secrets(override).replace("\\", "") for override in missing)
        raise UserError(f"no record holds the secret of {keys}: type {typed}, with its value in place of SECRET")


def _mask(override: str) -> str:
    """Return what two overrides share if they differ only in their secrets and their spelling."""
    return re.sub(r"""['"\\ ]""", "", mask_secrets(override)).lstrip("+")
