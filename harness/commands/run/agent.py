"""Lets `wandb agent` start runs with its default command, which passes each parameter as `--key=value`."""

import ast
import os
import re
from collections.abc import Iterator, Sequence
from typing import Any

from hydra._internal.utils import get_args_parser
from hydra.core.override_parser.types import Quote, QuotedString

from harness.settings.folders import GROUPS


def from_agent(arguments: Sequence[str]) -> list[str]:
    """Convert a W&B agent's parameters in the arguments to overrides, and put W&B online, since the sweep is online.

    Without an agent the arguments stay as they are.
    """
    if not os.environ.get("WANDB_SWEEP_ID"):
        return list(arguments)
    os.environ.setdefault("WANDB_MODE", "online")
    flags = get_args_parser()._option_string_actions
    converted = []
    for argument in arguments:
        is_hydras_flag = argument.partition("=")[0] in flags
        converted += [argument] if is_hydras_flag else _convert_parameter(argument)
    return converted


def _convert_parameter(argument: str) -> list[str]:
    """Convert a parameter whose value is a Python literal to Hydra's syntax. A nested one gives several settings.

    >>> _convert_parameter("--algorithm.max_grad_norm=None"), _convert_parameter("algorithm=ddp")
    (['algorithm.max_grad_norm=null'], ['algorithm=ddp'])
    >>> _convert_parameter("--algorithm={'optimizer': 'adam', 'inner': {'max_grad_norm': None}}")
    ['algorithm/optimizer=adam', 'algorithm.inner.max_grad_norm=null']
    """
    key, equals, text = argument.removeprefix("--").partition("=")
    if not equals:
        return [argument]
    try:
        value = ast.literal_eval(text)
    except ValueError, SyntaxError, TypeError:
        value = text
    is_converted = value is None or isinstance(value, dict | list)
    return list(_flatten(key, value)) if is_converted else [f"{key}={text}"]


def _flatten(key: str, value: Any) -> Iterator[str]:
    """Yield an override for each value in nested dicts. A text under the name of a group chooses its option."""
    if isinstance(value, dict) and value:
        for name, inner in value.items():
            yield from _flatten(f"{key}.{name}", inner)
    else:
        group = key.replace(".", "/")
        yield f"{group if group in GROUPS and isinstance(value, str) else key}={_write_value(value)}"


def _write_value(value: Any) -> str:
    """Return a value in Hydra's syntax.

    >>> _write_value([None, "a, b", {"c": 1e-05}])
    "[null,'a, b',{c:1e-05}]"
    """
    if isinstance(value, dict):
        return "{" + ",".join(f"{name}:{_write_value(inner)}" for name, inner in value.items()) + "}"
    if isinstance(value, list | tuple):
        return f"[{','.join(map(_write_value, value))}]"
    if isinstance(value, str) and not re.fullmatch(r"[\w./+-]+", value):
        return QuotedString(value, Quote.single).with_quotes()
    return "null" if value is None else str(value)
