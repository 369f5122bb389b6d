"""Makes the stored settings of runs comparable, although classes move and gain settings between versions.

A run that lacks a setting ran as with the default in its class. A reader cannot ask the class, since it imports neither
torch nor the user's code. So each manifest records the `defaults` of its classes, by their place in the configuration.
Where runs are read together, those that know a setting supply its default to the others. A new setting therefore needs
nothing but a default that does what the class did before, in Twinclock's classes and in a user's.
"""

from collections.abc import Mapping, Sequence
from copy import deepcopy
from dataclasses import dataclass
from typing import Any

from harness.records.canonical import find_class_name

TAGGED = ("algorithm", "hardware", "problem")  # the groups whose options are the first tags of a run


def list_option_overrides(manifest: Mapping[str, Any]) -> list[str]:
    """Return the overrides that choose a run's algorithm, hardware and problem."""
    return [f"{group}={option}" for group, option in zip(TAGGED, manifest.get("tags", ()), strict=False)]


@dataclass(frozen=True)
class _Node:
    """The settings at one place of a run's configuration, such as `algorithm.optimizer`."""

    manifest: Mapping[str, Any]
    settings: dict[str, Any]


def complete_settings(manifests: Sequence[Mapping[str, Any]]) -> list[dict[str, Any]]:
    """Return copies of manifests, in which runs of the same option and class have the same settings.

    >>> old = {"tags": ["mine"], "config": {"algorithm": {}}}
    >>> new = {"tags": ["mine"], "config": {"algorithm": {"period": 4}}, "defaults": {"algorithm": {"period": 1}}}
    >>> [manifest["config"] for manifest in complete_settings([old, new])]
    [{'algorithm': {'period': 1}}, {'algorithm': {'period': 4}}]
    """
    copies = [{**manifest, "config": dict(manifest["config"])} for manifest in manifests]
    oldest_first = sorted(copies, key=lambda manifest: str(manifest.get("created")))
    _complete_children_([_Node(manifest, manifest["config"]) for manifest in oldest_first], "")
    return copies


def _complete_children_(parents: Sequence[_Node], prefix: str) -> None:
    """Replace the mappings in some nodes by completed copies, at any depth. `prefix` is the nodes' dotted place."""
    groups: dict[tuple, list[_Node]] = {}  # the nodes of a group are to have the same settings
    for parent in parents:
        options = dict(zip(TAGGED, parent.manifest["tags"], strict=False))
        is_baseline = "settings" in parent.manifest["config"]  # a baseline does not name its nested classes
        for name, value in parent.settings.items():
            if isinstance(value, dict):
                place = f"{prefix}{name}"
                parent.settings[name] = dict(value)
                key = place, options.get(place), find_class_name(value), is_baseline
                groups.setdefault(key, []).append(_Node(parent.manifest, parent.settings[name]))
    for (place, *_), nodes in groups.items():
        if len(nodes) > 1:
            _add_defaults_(nodes, place)
            _complete_children_(nodes, f"{place}.")


def _add_defaults_(nodes: Sequence[_Node], place: str) -> None:
    """Give all nodes each setting that one of them states, or whose default has changed between them.

    A run whose class lacked a setting gets the default of the oldest run whose class had it.
    """
    recorded = [node.manifest.get("defaults", {}).get(place, {}) for node in nodes]
    oldest_defaults: dict[str, Any] = {}  # the first recorded default of each setting
    needed: dict[str, Any] = {}  # the settings that all nodes are to have, each with an example of its value
    for node, defaults in zip(nodes, recorded, strict=True):
        for name, default in defaults.items():
            if oldest_defaults.setdefault(name, default) != default:  # the default has changed
                needed.setdefault(name, default)
        needed |= node.settings
    for node, defaults in zip(nodes, recorded, strict=True):
        for name, example in needed.items():
            if name in oldest_defaults and name not in node.settings:
                node.settings[name] = _copy_default(defaults.get(name, oldest_defaults[name]), example)


def _copy_default(default: Any, example: Any) -> Any:
    """Return a copy of a default, without its class if the other runs do not name theirs."""
    copy = deepcopy(default)
    if isinstance(copy, dict) and isinstance(example, dict) and "_target_" not in example:
        copy.pop("_target_", None)
    return copy
