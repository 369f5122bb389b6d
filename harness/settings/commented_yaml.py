"""Reads the settings of a YAML file together with the comments that explain them."""

import re
from collections.abc import Iterator
from typing import NamedTuple

import yaml

from harness.settings.nesting import LOADER


class Setting(NamedTuple):
    """One setting of a file.

    Args:
        name: the setting's keys, joined by dots, such as "network.latency_s".
        value: the value as typed on the command line; None for a group of settings, whose members follow.
        comment: the trailing comment on the setting's line, or else the comment above it.
    """

    name: str
    value: str | None
    comment: str


def settings(text: str) -> list[Setting]:
    """Return the settings of a YAML file in its order, without Hydra's `defaults` and `_target_`.

    >>> settings("# An option.\\nrate: 0.1  # of a step\\nmesh:\\n  # stages\\n  pipeline: 2\\n")
    [Setting(name='rate', value='0.1', comment='of a step'), Setting(name='mesh.pipeline', value='2', comment='stages')]
    """
    root = yaml.compose(text, LOADER)
    return list(_list_members(root, "", text.splitlines())) if isinstance(root, yaml.MappingNode) else []


def _list_members(node: yaml.MappingNode, prefix: str, lines: list[str]) -> Iterator[Setting]:
    """Yield the settings of a mapping, at any depth. A nested mapping is listed itself only if it has a comment."""
    for key, value in node.value:
        name = f"{prefix}{key.value}"
        if key.value == "_target_" or name == "defaults":
            continue
        ends_here = value.end_mark.line == key.end_mark.line
        comment = _find_comment(lines, key.start_mark.line, value.end_mark if ends_here else key.end_mark)
        if not isinstance(value, yaml.MappingNode) or value.flow_style:
            yield Setting(name, _format_as_typed(value), comment)
            continue
        if comment:
            yield Setting(name, None, comment)
        yield from _list_members(value, f"{name}.", lines)


def _find_comment(lines: list[str], first: int, end: yaml.Mark) -> str:
    """Return the trailing comment after `end`, or else the comment lines above the line `first`."""
    if beside := re.match(r":?\s*#\s*(.*)", lines[end.line][end.column :]):
        return beside[1].strip()
    start = first
    while start > 0 and lines[start - 1].lstrip().startswith("#"):
        start -= 1
    above = lines[start:first] if start > 0 else []  # a file's first lines describe the whole file
    return " ".join(line.strip("# ") for line in above)


def _format_as_typed(value: yaml.Node) -> str:
    if isinstance(value, yaml.ScalarNode) and not value.style:
        return str(value.value)
    if isinstance(value, yaml.CollectionNode):
        value.flow_style = True
    return str(yaml.serialize(value, width=float("inf"))).strip()
