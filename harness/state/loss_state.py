"""The state that a user's loss keeps in its attributes, such as the counter of an annealed term.

Each rank makes a loss of its own, which only its training advances, and checkpoints save it as they save the parts of
an algorithm (`part_states.py`). Dry runs and evaluations use another one, and put its state back after each call. For
state in global variables, see `users_globals.py`. Evaluations still advance a Python generator, and an array of over
1 MiB, that a loss keeps. A loss that fails or is not finite in eval mode is evaluated in train mode.
"""

import inspect
from collections.abc import Callable, Iterator
from contextlib import contextmanager, nullcontext
from contextvars import ContextVar
from functools import partial
from typing import Any, NamedTuple

import torch
from torch import nn

from harness.state.kept_attributes import KeptAttributes, list_owners
from harness.state.users_globals import keep_globals

LOSS_PATH = "problem.loss"  # the name of the loss in messages and in checkpoints


class RankLoss(NamedTuple):
    """The loss that one rank trains with."""

    function: Callable
    setting: Any  # the value of `problem.loss` from which the function was made
    device: torch.device


_rank_loss: ContextVar[RankLoss | None] = ContextVar("the loss of this rank", default=None)


def get_rank_loss() -> RankLoss | None:
    """Return the loss of the calling rank; None outside of training, or if the loss cannot have state."""
    return _rank_loss.get()


@contextmanager
def use_rank_loss(loss: RankLoss | None) -> Iterator[None]:
    """Run a block that trains with this loss. With None, the block does not train."""
    token = _rank_loss.set(loss)
    try:
        yield
    finally:
        _rank_loss.reset(token)


def may_have_state(loss: Callable) -> bool:
    """Return whether a loss is an object of the user's or a closure, and not torch's own or a plain function."""
    if isinstance(loss, partial) or inspect.isbuiltin(loss):
        return False
    if inspect.isfunction(loss):
        return loss.__closure__ is not None
    return type(loss).__module__ != nn.MSELoss.__module__


@contextmanager
def keep_rank_loss() -> Iterator[None]:
    """Run passes that are no steps, after which the calling rank's loss and global variables are as before."""
    loss = get_rank_loss()
    with keep_globals(), nullcontext() if loss is None else keep_state(loss.function):
        yield


def keep_state(loss: Callable) -> KeptAttributes:
    """Return a context after which a loss has the attributes, the tensors and the mode that it had before."""
    return KeptAttributes(list_owners(loss, LOSS_PATH))
