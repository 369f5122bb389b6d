"""Defers checks of GPU values, so that the host does not synchronize with the device in a step.

The values are copied to pinned memory, and checked once the copy has arrived: some steps later, and at the latest when
the worker next waits for its device, as it does before a checkpoint and at its end.
"""

import threading
from collections import deque
from collections.abc import Callable
from contextvars import ContextVar, Token
from typing import Any

import torch

_thread = threading.local()  # `waiting` has a thread's pending checks, oldest first: (CUDA event, check, host copies)
_may_defer = ContextVar("whether values may stay on a GPU", default=True)


def reading_at_once() -> Token[bool]:
    """Return a context that reads values as on a CPU. A simulated rank does so, whichever device holds its tensors."""
    return _may_defer.set(False)


def may_defer() -> bool:
    """Return whether the calling thread leaves numbers on a GPU, so that it does not wait for them."""
    return _may_defer.get()


def check_later(check: Callable[..., None], *numbers: float | torch.Tensor) -> None:
    """Call `check` with these scalars as Python numbers: now if none is on a GPU, else once they reach the host."""
    if not (may_defer() and any(isinstance(number, torch.Tensor) and number.is_cuda for number in numbers)):
        check(*(number.tolist() if isinstance(number, torch.Tensor) else number for number in numbers))
        return
    copies = [_copy_to_host(number) for number in numbers]
    arrived = torch.cuda.Event()
    arrived.record()
    vars(_thread).setdefault("waiting", deque()).append((arrived, check, copies))
    make_checks()


def make_checks() -> None:
    """Run the calling thread's pending checks whose values have reached the host."""
    waiting: deque[tuple[Any, Callable[..., None], list[Any]]] = getattr(_thread, "waiting", deque())
    while waiting and waiting[0][0].query():  # the event of the oldest check says that its copies have arrived
        _, check, copies = waiting.popleft()
        check(*map(float, copies))


def _copy_to_host(number: float | torch.Tensor) -> float | torch.Tensor:
    if not isinstance(number, torch.Tensor):
        return number
    return torch.empty((), dtype=number.dtype, pin_memory=True).copy_(number.detach(), non_blocking=True)
