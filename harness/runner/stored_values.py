"""Writes the values of a stored run into a configuration that today's files have composed.

A setting that the run lacked has had the default of its class, as a comparison assumes too. So a default in conf/ may
change, and a class may gain a setting, without any code for the runs that are stored.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import is_dataclass
from typing import Any, NamedTuple

from omegaconf import DictConfig, OmegaConf

from harness.records.canonical import differences, plain
from harness.records.class_defaults import TAGGED, complete_settings
from harness.runner.identity import describe_defaults, get_component
from harness.runner.setup import Setup
from harness.settings.build import setting_names
from harness.settings.defaults import written
from harness.settings.from_environment import is_hidden, leaves

# These groups define the training. `algorithm` is last, since its settings may refer to the others.
TRAINING = ("problem", "timed_as", "data", "seed", "budget", "algorithm")
# The other groups, except those that say where a run is recorded.
_CONDITIONS: tuple[str, ...] = ("hardware", "loader", "target", "baseline", "evaluate_on", "evaluate_replicas")
_CONDITIONS += ("replay", "weights", "checkpoint", "faults", "measured")


class Restored(NamedTuple):
    """A setting that has got its stored value in place of the composed one."""

    key: str
    stored: Any
    composed: Any


def restore_values_(
    config: DictConfig, setup: Setup, manifest: Mapping[str, Any], is_exempt: Callable[[str], bool]
) -> list[Restored]:
    """Give the settings in `config` the values of a run's manifest, and return those that have changed.

    Args:
        setup: the components of `config`, which the caller has to build again if anything has changed.
        is_exempt: says whether a setting keeps its composed value, given its dotted key.
    """
    restored = []
    for group in (*_CONDITIONS, *TRAINING):
        if group not in manifest["config"] or group not in config:
            continue
        stored, composed = _align_settings(manifest, group, config, setup)
        for change in list(_find_changes(group, stored, composed, get_component(setup, group), config)):
            is_of_other_metric = change.key == "target.mode" and stored["metric"] != config.target.metric
            if not (is_exempt(change.key) or is_of_other_metric):
                OmegaConf.update(config, change.key, change.stored, merge=False, force_add=True)
                restored.append(change)
    return restored


def _align_settings(manifest: Mapping[str, Any], group: str, config: DictConfig, setup: Setup) -> Sequence[Any]:
    """Return a group's stored and composed settings, each with the defaults of those that only the other one has."""
    node = config[group]
    settings = {group: plain(OmegaConf.to_container(node, resolve=True) if OmegaConf.is_config(node) else node)}
    stored = {**manifest, "config": {group: manifest["config"][group]}}
    composed = {**manifest, "config": settings, "defaults": describe_defaults(setup, settings)}
    composed["tags"] = [setup.choices[name] for name in TAGGED]
    return [aligned["config"][group] for aligned in complete_settings([stored, composed])]


def _find_changes(key: str, stored: Any, composed: Any, component: Any, config: DictConfig) -> Iterator[Restored]:
    """Yield the settings at or below `key` whose stored values differ from the composed ones, and are known."""
    if not any(differences({"": stored}, {"": composed})) or _follows_other_values(config, key):
        return
    if _has_equal_form(key, stored, composed, component):
        for name, attribute in setting_names(type(component)).items():
            if name in stored:
                part = getattr(component, attribute)
                yield from _find_changes(f"{key}.{name}", stored[name], composed.get(name), part, config)
    elif not any(is_hidden(leaf) for _, leaf in leaves(stored)):  # the record hides the values of the environment
        yield Restored(key, stored, composed)


def _has_equal_form(key: str, stored: Any, composed: Any, component: Any) -> bool:
    """Return whether a component is compared setting by setting: its class has stayed, or it is the algorithm."""
    if not (is_dataclass(component) and isinstance(stored, dict) and isinstance(composed, dict)):
        return False
    has_only_fields = composed.keys() - {"_target_"} <= setting_names(type(component)).keys()
    classes = {stored.get("_target_"), composed.get("_target_")} - {None}
    return has_only_fields and (len(classes) <= 1 or key == "algorithm")


def _follows_other_values(config: DictConfig, key: str) -> bool:
    """Return whether a setting is an interpolation that has to follow the machine, or the settings that it names."""
    value = written(config, key)
    if not (isinstance(value, str) and "${" in value):
        return False
    return key.partition(".")[0] not in TRAINING or "oc.env" in value or "hardware" in value
