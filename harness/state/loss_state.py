"""The state that a user's loss keeps in its attributes, such as the counter of an annealed term.

Each rank makes a loss of its own, which only its training advances, and which checkpoints save. Dry runs and
evaluations use another one, and put its state back after each call. State in global variables and closures is not seen.
"""

import copy
import inspect
from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager, nullcontext
from contextvars import ContextVar
from functools import partial
from typing import Any

import torch
from torch import nn

from harness.environment.torch_private import _disable_current_modes, tree_map
from harness.state.stateful import can_overwrite, is_plain

_OF_EVERY_MODULE = frozenset(vars(nn.Module())) - {"training"}
_SCALARS = (type(None), bool, int, float, str)


class RankLoss:
    """The loss that one rank trains with.

    Args:
        setting: the value of `problem.loss` from which it was made.
    """

    def __init__(self, function: Callable, setting: Any, device: torch.device) -> None:
        self.function = function
        self.setting = setting
        self.device = device
        self._initial = {path: dict(table) for path, table in _list_tables(function).items()}

    def state_dict(self) -> dict[str, Any]:
        """Return the tensors and the plain values in the attributes, except numbers and texts that are unchanged."""
        state: dict[str, Any] = {}
        for path, table in _list_tables(self.function).items():
            for name, value in _read_state(table).items():
                is_constant = type(value) in _SCALARS and value is self._initial.get(path, {}).get(name)
                if is_plain(value) and not is_constant:
                    state.setdefault(path, {})[name] = value
        return state

    def load_state_dict(self, state: Mapping[str, Any]) -> None:
        """Restore what `state_dict` has returned."""
        for path, table in _list_tables(self.function).items():
            for name, saved in state.get(path, {}).items():
                if can_overwrite(table.get(name), saved):
                    table[name].detach().copy_(saved)
                else:
                    moved = tree_map(lambda leaf: leaf.to(self.device) if torch.is_tensor(leaf) else leaf, saved)
                    table[name] = _refill_(table.get(name), moved)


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


def keep_rank_loss() -> AbstractContextManager[None]:
    """Return a context for passes that are no steps, after which the calling rank's loss is as before."""
    loss = get_rank_loss()
    return nullcontext() if loss is None else keep_state(loss.function)


@contextmanager
def keep_state(loss: Callable) -> Iterator[None]:
    """Run a block after which a loss has the attributes, the buffers and the mode that it had before."""
    saved = []
    for table in _list_tables(loss).values():
        originals = _read_state(table)
        contents = {}
        for name, value in originals.items():
            if type(value) is torch.Tensor:  # the block gets the copy, since autograd may need what it writes there
                with _disable_current_modes():
                    table[name] = value.clone()
            elif type(value) in (list, dict):
                contents[name] = copy.copy(value)
        saved.append((table, originals, contents))
    try:
        yield
    finally:
        for table, originals, contents in saved:
            for name in _read_state(table).keys() - originals.keys():
                del table[name]
            table.update(originals)
            for name, content in contents.items():
                _refill_(table[name], content)


def _refill_(container: Any, content: Any) -> Any:
    """Return `content`, in the given list or dict if there is one, since a hook may refer to that object."""
    if type(container) is list and isinstance(content, list):
        container[:] = content
    elif type(container) is dict and isinstance(content, dict):
        container.clear()
        container.update(content)
    else:
        return content
    return container


def _list_tables(loss: Callable) -> dict[str, dict[str, Any]]:
    """Return the dicts that hold the attributes and the buffers of a loss and of its modules."""
    if not isinstance(loss, nn.Module):
        return {"": getattr(loss, "__dict__", {})}
    tables = {}
    for path, module in loss.named_modules():
        if not isinstance(module, torch.jit.ScriptModule):
            tables[path] = vars(module)
            tables[f"{path}._buffers"] = module._buffers
    return tables


def _read_state(table: Mapping[str, Any]) -> dict[str, Any]:
    return {name: value for name, value in table.items() if name not in _OF_EVERY_MODULE}
