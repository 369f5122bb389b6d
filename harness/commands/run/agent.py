"""Lets `wandb agent` start runs with its default command, which passes each parameter as `--key=value`."""

import os
import re
from collections.abc import Sequence

from hydra._internal.utils import get_args_parser


def from_agent(arguments: Sequence[str]) -> list[str]:
    """Convert a W&B agent's parameters in the arguments to overrides, and put W&B online, since the sweep is online.

    Without an agent the arguments stay as they are.
    """
    if not os.environ.get("WANDB_SWEEP_ID"):
        return list(arguments)
    os.environ.setdefault("WANDB_MODE", "online")
    flags = get_args_parser()._option_string_actions
    return [each if each.partition("=")[0] in flags else _override(each) for each in arguments]


def _override(argument: str) -> str:
    """Convert a parameter whose value is a Python literal to Hydra's syntax.

    >>> _override("--algorithm.max_grad_norm=None"), _override("algorithm=ddp")
    ('algorithm.max_grad_norm=null', 'algorithm=ddp')
    """
    return re.sub(r"=None$", "=null", argument.removeprefix("--")) if "=" in argument else argument
