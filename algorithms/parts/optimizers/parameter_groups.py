"""Parameter groups of an optimizer, as written in YAML. A parameter belongs to the first group that selects it.

groups:
  - {max_ndim: 1, weight_decay: 0}          # biases and norms
  - {names: ["*embed*"], lr_scale: 0.1}     # patterns of names in model.named_parameters()

`names` and `max_ndim` select parameters; a group with both takes the parameters that meet both. `lr_scale` multiplies
the learning rate. All other keys are options of torch's parameter groups.
"""

from collections.abc import Mapping, Sequence
from typing import Any

import torch
from torch import nn

from harness.errors import require
from harness.state.compiled import matches_name

Group = Mapping[str, Any]
OWN_KEYS = ("names", "max_ndim", "lr_scale")


def check_group(group: Group) -> None:
    """Refuse a group that selects nothing, or whose own keys have values of the wrong kind."""
    example = "such as {max_ndim: 1, weight_decay: 0}"
    require("names" in group or "max_ndim" in group, "groups", f"must each have names or max_ndim, {example}", group)
    require("lr" not in group, "groups", "must have lr_scale, a factor of the learning rate, in place of lr", group)
    require(isinstance(group.get("names", []), str | list), "groups", "must have a list of patterns as names", group)
    for key in ("max_ndim", "lr_scale", "weight_decay"):
        value = group.get(key, 0)
        require(isinstance(value, int | float) and value >= 0, "groups", f"must have a number >= 0 as {key}", value)


def list_patterns(patterns: str | Sequence[str]) -> list[str]:
    """Return the patterns of a setting, which may have a single one in place of a list."""
    return [patterns] if isinstance(patterns, str) else list(map(str, patterns))


def matches(name: str, patterns: str | Sequence[str]) -> bool:
    """Return whether a parameter's name matches one of these shell patterns."""
    return any(matches_name(name, pattern) for pattern in list_patterns(patterns))


def selects(group: Group, name: str, shape: torch.Size) -> bool:
    """Return whether a parameter matches a group's `names` and `max_ndim`."""
    return matches(name, group.get("names", "*")) and len(shape) <= group.get("max_ndim", len(shape))


def torch_groups(
    groups: Sequence[Group],
    parameters: Mapping[str, nn.Parameter],
    shapes: Mapping[str, torch.Size],
    learning_rate: float,
) -> list[Any]:
    """Return the first argument of a torch optimizer: parameter groups, or a plain list of parameters."""
    if not groups:
        return list(parameters.values())
    param_groups = []
    remaining = dict(parameters)
    for group in [*groups, {}]:  # the empty group selects all that remain
        selected = [remaining.pop(name) for name in list(remaining) if selects(group, name, shapes[name])]
        if selected:
            options = {key: value for key, value in group.items() if key not in OWN_KEYS}
            param_groups.append({**options, "params": selected, "lr": learning_rate * group.get("lr_scale", 1)})
    return param_groups
