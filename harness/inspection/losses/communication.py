"""Finds out whether a loss communicates with other ranks, as that of CLIP does to gather their features."""
# mypy: disable-error-code="call-arg, arg-type"

from collections.abc import Callable
from contextlib import suppress
from typing import Any

import torch.distributed as dist

from harness.environment.default_group import replace_default_group
from harness.environment.dispatch_mode import DispatchMode


class _Pair(dist.ProcessGroup):
    """Rank 0 of a group of two ranks. It has no backend, so it cannot reach anybody."""

    def __init__(self) -> None:
        super().__init__(0, 2)

    def getGroupName(self) -> str:
        """Return the name for which functional collectives ask."""
        return "dry run"


class _FirstCall(DispatchMode):
    """Ends a pass at its first collective or message."""

    supports_higher_order_operators = True
    has_happened = False

    def __torch_dispatch__(self, func: Any, types: Any, args: tuple = (), kwargs: dict | None = None) -> Any:
        if "c10d" in func.namespace:
            self.has_happened = True
            raise RuntimeError("a dry run has no other ranks")
        return func(*args, **(kwargs or {}))


def communicates(compute_loss: Callable[[], object]) -> bool:
    """Return whether a function begins a collective or a message if it finds a process group of two ranks."""
    first_call = _FirstCall()
    with replace_default_group(_Pair()), suppress(Exception), first_call:
        compute_loss()
    return first_call.has_happened
