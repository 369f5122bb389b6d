"""Refuses settings whose short text expands to a huge value: nested aliases, interpolations and brackets.

Nine lines that each repeat the one before nine times stand for 387 million values, and OmegaConf would create them all.
The checks count the values without creating them.
"""

import re
from collections.abc import Iterable
from contextlib import suppress
from functools import lru_cache
from itertools import accumulate
from typing import Any

import yaml
from hydra._internal.config_loader_impl import ConfigLoaderImpl
from omegaconf import DictConfig, OmegaConf, _utils

from harness.environment.patching import patch
from harness.environment.sizes import LEVELS, REPEATED_VALUES
from harness.errors import UserError

LOADER = getattr(yaml, "CSafeLoader", yaml.SafeLoader)  # the C loader is ten times as fast, if PyYAML has it
ENDLESS_DEFAULTS = "the `defaults` of an option lead back to that option: remove the entry"
# This matches a reference such as ${..a.b} or ${oc.select:a.b}. Its groups are the leading dots, and the path.
_REFERENCE = re.compile(r"(?<!\\)\$\{\s*(?:oc\.(?:select|dict\.values):\s*['\"]?)?(\.*)([\w.\[\]-]+)['\"]?\s*[},]")
_CHARACTERS = 100  # this many characters of a text count as one value
_FLATTEN = "write the values with less nesting"

_Keys = tuple[str, ...]
_yaml_loader = _utils.get_yaml_loader
_load_configuration = ConfigLoaderImpl.load_configuration


def limit_nesting() -> None:
    """Make OmegaConf check each YAML text before it is loaded, and Hydra each configuration before it is resolved."""
    patch(_utils, "get_yaml_loader", _make_checking_loader)
    patch(ConfigLoaderImpl, "load_configuration", _load_and_check)


@lru_cache(256)
def check_yaml(text: str, name: str) -> None:
    """Refuse YAML that is nested too deeply, or whose aliases repeat too many values. Other errors are ignored.

    Args:
        name: the file, for messages.
    """
    try:
        _check_events(yaml.parse(text, LOADER), name)
    except yaml.YAMLError:  # the C loader stops at 1,000 levels, but OmegaConf's loader in Python would go on
        with suppress(yaml.YAMLError):
            _check_events(yaml.parse(text, yaml.SafeLoader), name)


def _check_events(events: Iterable[yaml.Event], name: str) -> None:
    anchors: dict[str | None, tuple[int, int]] = {}  # (number of values, depth) of each anchor
    # The stack of open lists and mappings, each as (anchor, number of values, depth). The first is the document.
    opened: list[tuple[str | None, int, int]] = [(None, 0, 0)]
    repeated = 0
    for event in events:
        where = f"{name} line {event.start_mark.line + 1}"
        values = 0  # the number of values that this event completes, and their depth
        levels = 0
        if isinstance(event, yaml.CollectionStartEvent):
            opened.append((event.anchor, 1, 0))
        elif isinstance(event, yaml.CollectionEndEvent):
            anchor, values, levels_below = opened.pop()
            levels = levels_below + 1
            anchors[anchor] = values, levels
        elif isinstance(event, yaml.ScalarEvent):
            values = 1 + len(event.value) // _CHARACTERS
            anchors[event.anchor] = values, 0
            if "${" in event.value:
                check_brackets(event.value, where)
        elif isinstance(event, yaml.AliasEvent):
            if any(event.anchor == open_anchor for open_anchor, _, _ in opened):
                raise UserError(f"{where} has the alias *{event.anchor} inside its own anchor: remove it")
            values, levels = anchors.get(event.anchor, (0, 0))
            repeated += values
            REPEATED_VALUES.check(repeated, where, "use fewer aliases within aliases")
        outer_anchor, outer_values, outer_levels = opened[-1]  # the innermost open collection gets the new values
        opened[-1] = (outer_anchor, outer_values + values, max(outer_levels, levels))
        LEVELS.check(len(opened) - 1 + levels, where, _FLATTEN)


def check_brackets(text: str, where: str) -> None:
    """Refuse an override or an interpolation whose brackets are nested too deeply for Hydra's parsers."""
    steps = (1 if bracket in "([{" else -1 for bracket in re.findall(r"[][(){}]", text))
    LEVELS.check(max(accumulate(steps), default=0), where, _FLATTEN)


def check_interpolations(settings: dict[Any, Any]) -> None:
    """Refuse unresolved settings whose interpolations repeat too many values, or lead through too many others."""
    nodes = dict(_list_nodes(settings, ()))
    counts: dict[_Keys, tuple[int, int]] = {}  # caches the results of `count_values`

    def count_values(keys: _Keys, trail: tuple[_Keys, ...]) -> tuple[int, int]:
        """Return the number of values that a setting has once it is resolved, and how many of them are repetitions.

        `trail` lists the settings that contain it or refer to it, on the way from the top to this setting.
        """
        if keys in trail:
            raise UserError(f"{'.'.join(keys)} refers to itself through {'.'.join(trail[-1])}: give one a value")
        if keys not in counts:
            outermost = trail[0] if trail else keys
            LEVELS.check(len(trail), ".".join(outermost), _FLATTEN)
            node = nodes[keys]
            trail = (*trail, keys)
            parts = [count_values((*keys, key), trail) for key, _ in _list_children(node)]
            referred = [count_values(other, trail) for other in _list_references(node, keys) if other in nodes]
            parts += [(values, values) for values, _ in referred]  # a reference repeats all values of its target
            own_values = 1 + (len(node) // _CHARACTERS if isinstance(node, str) else 0)
            counts[keys] = own_values + sum(values for values, _ in parts), sum(repeated for _, repeated in parts)
        return counts[keys]

    repeated = 0
    for key in map(str, settings):
        _, repeated_here = count_values((key,), trail=())
        repeated += repeated_here
        REPEATED_VALUES.check(repeated, key, "use fewer interpolations within interpolations")


def _list_nodes(node: Any, keys: _Keys) -> list[tuple[_Keys, Any]]:
    nodes = [(keys, node)]
    for key, child in _list_children(node):
        nodes += _list_nodes(child, (*keys, key))
    return nodes


def _list_children(node: Any) -> list[tuple[str, Any]]:
    if not isinstance(node, dict | list):
        return []
    items = node.items() if isinstance(node, dict) else enumerate(node)
    return [(str(key), child) for key, child in items]


def _list_references(node: Any, keys: _Keys) -> list[_Keys]:
    """Return the keys of the settings that the interpolations in a text refer to. `keys` lead to that text."""
    references = []
    for dots, path in _REFERENCE.findall(node) if isinstance(node, str) else ():
        start = keys[: -len(dots)] if dots else ()  # each leading dot goes one level up from the setting
        references.append((*start, *re.findall(r"[\w-]+", path)))
    return references


def _make_checking_loader() -> type:
    class Loader(_yaml_loader()):  # type: ignore[misc]
        """OmegaConf's loader, which first refuses YAML beyond the limits."""

        def __init__(self, stream: Any) -> None:
            if isinstance(stream, str):
                check_yaml(stream, "the YAML text in")
            elif stream.seekable():
                start = stream.tell()
                text = stream.read()
                stream.seek(start)
                check_yaml(text, str(getattr(stream, "name", "the YAML text in")))
            super().__init__(stream)

    return Loader


def _load_and_check(*arguments: Any, **options: Any) -> DictConfig:
    try:
        config = _load_configuration(*arguments, **options)
    except RecursionError as error:
        raise UserError(ENDLESS_DEFAULTS) from error
    settings: Any = OmegaConf.to_container(config)
    check_interpolations({key: value for key, value in settings.items() if key != "hydra"})
    return config
