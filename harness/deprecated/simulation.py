"""Calls an override of `Simulated.simulation` that expects all its arguments by position, as 0.11 passed them."""

import inspect
from collections.abc import Callable
from typing import Any


def pass_by_position(cls: Any) -> None:
    """Wrap the method `simulation` of a class, unless it takes the arguments that runs pass today."""
    overridden = cls.simulation

    def simulation(
        self: Any,
        seed: int,
        named: Callable[[int], str] = "rank {}".format,
        symmetry: Any = None,
        num_servers: int = 0,
        replays: bool = False,
    ) -> Any:
        return overridden(self, seed, named, symmetry, num_servers, replays)

    if _accepts(overridden, 6) and not _accepts(overridden, 3, num_servers=0):
        cls.simulation = simulation


def _accepts(function: Callable[..., Any], num_positional: int, **keywords: Any) -> bool:
    try:
        inspect.signature(function).bind(*range(num_positional), **keywords)
    except TypeError:
        return False
    return True
