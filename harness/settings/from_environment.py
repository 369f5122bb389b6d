"""Finds the settings that read environment variables, and keeps their values out of records.

A record has the setting as it was written and a hash of its value, such as `https://${oc.env:TOKEN}@host #5d41402a`.
Numbers, truth values and choices among fixed words are recorded as they are, since comparisons compute with them.
A secret that is typed or written in a file has become such a setting before (`harness/records/secret_values.py`).
"""

import os
import re
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field, is_dataclass, replace
from typing import Any, Literal, get_args, get_origin

from omegaconf import DictConfig, OmegaConf
from omegaconf.errors import OmegaConfBaseException
from omegaconf.resolvers import oc

from harness.environment.hidden import SHORTEST, hide
from harness.errors import UserError
from harness.records.canonical import plain
from harness.records.secret_values import hide_value, list_variables, mask_secrets, write_placeholder
from harness.rules import hints_of

# The variables that W&B reads itself and displays, so they are not hidden. conf/tracking/wandb.yaml has them too.
OF_WANDB = re.compile(r"WANDB_(PROJECT|ENTITY|MODE|DIR|NAME|NOTES|TAGS|RUN_GROUP|RUN_ID)\b")
# These settings and `_target_` are never hidden, since readers of records need their values.
NAMING = ("baseline", "objective", "target.metric", "problem.dtype")
_HIDDEN = re.compile(r"(.*\$\{.*) #([0-9a-f]{8})", re.DOTALL)  # a placeholder: the written text, and the value's hash

Key = tuple[Any, ...]  # the keys and indices that lead to a setting


@dataclass(frozen=True)
class FromEnvironment:
    """A setting whose value depends on environment variables.

    Args:
        value: the setting's value in the resolved configuration.
        recorded: the value that records store for the setting.
        variables: the variables that the setting has read, with their values.
    """

    key: Key
    value: Any = field(repr=False)
    recorded: Any
    variables: Mapping[str, str] = field(repr=False)


def settings_from_environment(config: DictConfig) -> list[FromEnvironment]:
    """Return the settings that read environment variables, even indirectly, each with its value hidden."""
    written: Any = OmegaConf.to_container(config)
    written.pop("hydra", None)
    if not re.search(rf"oc\.env\s*:(?!{OF_WANDB.pattern})", str(written)):
        return []
    settings = []
    with _record_variables() as variables:
        for key, text in leaves(written):
            variables.clear()
            with suppress(OmegaConfBaseException, TypeError):  # a mistake is reported when the component is built
                if isinstance(text, str) and "${" in text:
                    value = plain(_resolve_setting(config, key))
                    if variables:
                        recorded = write_placeholder(_choose_text(key, text, value, variables), value)
                        settings.append(FromEnvironment(key, value, recorded, dict(variables)))
    return settings


def with_types(settings: Sequence[FromEnvironment], built: Mapping[str, Any]) -> list[FromEnvironment]:
    """Decide by type which settings stay hidden, and scrub their values from this process's messages.

    Args:
        built: the built components and top-level settings, by key. Their types show which values are strings.
    """
    decided_settings = [_unhide_by_type(setting, built) for setting in settings]
    hidden = [setting for setting in decided_settings if is_hidden(setting.recorded)]
    for setting in hidden:
        for variable, value in setting.variables.items():
            hide(value, variable)
        for text in (text for _, text in leaves(setting.value) if isinstance(text, str)):
            if not any(value in text for value in setting.variables.values()):  # a resolver changed the value
                hide(text, next(iter(setting.variables)))
    return decided_settings


def recorded_config(config: Any, settings: Sequence[FromEnvironment], key: Key = ()) -> Any:
    """Return a resolved configuration as records store it. `config` is the part of it that `key` leads to."""
    for setting in settings:  # a hidden string is replaced under other keys too, unless it is very short
        is_distinct = is_hidden(setting.recorded) and isinstance(config, str) and len(config) >= SHORTEST
        may_replace = key == setting.key or (is_distinct and not _is_naming(key))
        if may_replace and plain(config) == setting.value:
            return setting.recorded
    if settings and isinstance(config, Mapping):
        return {name: recorded_config(value, settings, (*key, name)) for name, value in config.items()}
    if settings and isinstance(config, list | tuple):
        return [recorded_config(value, settings, (*key, index)) for index, value in enumerate(config)]
    return config


def read_again(config: Mapping[str, Any], section: str) -> Any:
    """Return a section of a recorded configuration, with its hidden values read from the current environment.

    Raises:
        UserError: if a variable is not set.
    """

    def unhash(_: Key, value: Any) -> Any:
        match = _HIDDEN.fullmatch(value) if isinstance(value, str) else None
        return match[1] if match else value

    def read(key: Key, value: Any) -> Any:
        try:
            return _resolve_setting(OmegaConf.create(mapped(config, unhash)), key) if is_hidden(value) else value
        except OmegaConfBaseException as error:
            reason = str(error).splitlines()[0].rpartition(": ")[2].strip('"')
            raise UserError(f"{dotted(key)} of the run is {unhash(key, value)} ({reason}): set the variable") from None

    return mapped(config.get(section, {}), read, (section,))


def with_tracking(config: Mapping[str, Any]) -> dict[str, Any]:
    """Return a recorded configuration whose `tracking` and `runs_dir` are read again; see `read_again`."""
    return {**config, **{key: read_again(config, key) for key in ("tracking", "runs_dir") if key in config}}


def unless_read(texts: Any) -> list[str]:
    """Resolve a list from the configuration, but leave the items that read an environment variable as written."""
    recorded = as_written(texts)
    for index in (index for index, text in enumerate(recorded) if "${" in text):
        with _record_variables() as variables, suppress(OmegaConfBaseException):
            resolved = texts[index]
            recorded[index] = recorded[index] if variables else resolved
    return recorded


def as_written(texts: Any) -> list[str]:
    """Return a list from the configuration with its interpolations unresolved."""
    return list(map(str, OmegaConf.to_container(texts) or ()))


def has_other_text(then: Any, now: Any) -> bool:
    """Return whether two placeholders with secrets differ in more than these, as two addresses may."""
    if not all(is_hidden(recorded) and list_variables(recorded) for recorded in (then, now)):
        return False
    return mask_secrets(then).rpartition(" #")[0] != mask_secrets(now).rpartition(" #")[0]


def is_hidden(recorded: Any) -> bool:
    """Return whether a recorded value is the placeholder for a value from the environment."""
    return isinstance(recorded, str) and _HIDDEN.fullmatch(recorded) is not None


def stands_for(recorded: Any, value: Any) -> bool:
    """Return whether `recorded` is the placeholder for `value`, judged by its hash."""
    return is_hidden(recorded) and recorded.endswith(write_placeholder("", value))


def dotted(key: Key) -> str:
    """Return the name of a setting as users type it."""
    return ".".join(map(str, key))


def leaves(node: Any, key: Key = ()) -> Iterator[tuple[Key, Any]]:
    """Yield the values in nested dicts and lists, with their keys."""
    if isinstance(node, Mapping | list):
        for name, value in node.items() if isinstance(node, Mapping) else enumerate(node):
            yield from leaves(value, (*key, name))
    else:
        yield key, node


def mapped(node: Any, change: Any, key: Key = ()) -> Any:
    """Return nested dicts and lists with `change(key, value)` in place of each value."""
    if isinstance(node, Mapping):
        return {name: mapped(value, change, (*key, name)) for name, value in node.items()}
    if isinstance(node, list):
        return [mapped(value, change, (*key, index)) for index, value in enumerate(node)]
    return change(key, node)


def _unhide_by_type(setting: FromEnvironment, built: Mapping[str, Any]) -> FromEnvironment:
    """Return the setting with its real value as `recorded`, unless that value has free text, which stays hidden."""
    value = built
    hint = None
    try:
        for name in setting.key:
            hint = hints_of(type(value)).get(name) if is_dataclass(value) else None
            value = getattr(value, name) if is_dataclass(value) else value[name]
        value = plain(value)
    except AttributeError, LookupError, TypeError:  # no component has the value under this key
        value = setting.value
        hint = None
    is_choice = any(get_origin(member) is Literal for member in (hint, *get_args(hint)))
    has_text = any(isinstance(part, str) for key, leaf in leaves(value) for part in (leaf, *key))
    is_secret = any(map(list_variables, setting.variables))
    stays_hidden = (has_text or is_secret) and not (is_choice or _is_naming(setting.key))
    return setting if stays_hidden else replace(setting, recorded=value)


def _is_naming(key: Key) -> bool:
    return dotted(key) in NAMING or key[-1:] == ("_target_",)


def _resolve_setting(config: Any, key: Key) -> Any:
    for name in key:
        config = config[name]
    return OmegaConf.to_container(config, resolve=True) if OmegaConf.is_config(config) else config


def _choose_text(key: Key, written: str, value: Any, variables: Mapping[str, str]) -> str:
    """Return the text of a placeholder. For a secret it does not depend on the settings through which that has come."""
    if not all(map(list_variables, variables)):
        return written
    hidden = hide_value(next(name for name in reversed(key) if isinstance(name, str)), value)
    is_complete = isinstance(hidden, str) and not any(secret in hidden for secret in variables.values())
    return hidden if is_complete and hidden != value else written


@contextmanager
def _record_variables() -> Iterator[dict[str, str]]:
    """Yield a dict to which `${oc.env:...}` adds the variables that it reads in this block, except those of W&B."""
    variables: dict[str, str] = {}

    def read_and_record(name: str, *default: Any) -> str | None:
        if name in os.environ and not OF_WANDB.fullmatch(name):
            variables[name] = os.environ[name]
        return oc.env(name, *default)

    OmegaConf.register_new_resolver("oc.env", read_and_record, replace=True)
    try:
        yield variables
    finally:
        OmegaConf.register_new_resolver("oc.env", oc.env, replace=True)
