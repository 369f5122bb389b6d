"""Turns the objects that an algorithm tracks into plain values, and restores them in place."""

from collections import OrderedDict
from collections.abc import Mapping
from typing import Any

import torch

from harness.errors import UserError

_PLAIN = (type(None), bool, int, float, complex, str, bytes, torch.dtype, torch.device, torch.Size)
_DEEPEST = 50  # containers that are nested more deeply probably form a cycle


class Stateful:
    """Gives a class torch's `state_dict` and `load_state_dict`, for the attributes that `stateful` names.

    Tensors, generators and objects with a `state_dict` are restored in place. Other values are replaced.

    >>> class Mean(Stateful):
    ...     stateful = ("total", "count")
    ...     def __init__(self):
    ...         self.total, self.count = torch.zeros(2), 0
    >>> mean = Mean()
    >>> mean.load_state_dict({"total": torch.ones(2), "count": 4})
    >>> mean.state_dict()
    {'total': tensor([1., 1.]), 'count': 4}
    """

    stateful: tuple[str, ...] = ()

    def state_dict(self) -> dict[str, Any]:
        """Return the state. Its tensors are not copies."""
        return {name: state_of(getattr(self, name)) for name in self.stateful}

    def load_state_dict(self, state: Mapping[str, Any]) -> None:
        """Restore what `state_dict` has returned."""
        for name in self.stateful:
            if is_in_place(present := getattr(self, name)) and state[name] is not None:
                load_(present, state[name])
            else:
                setattr(self, name, state[name])


def is_in_place(value: object) -> bool:
    """Return whether `load_` restores an object in place: a tensor, a generator, or one with `load_state_dict`."""
    return isinstance(value, torch.Tensor | torch.Generator) or hasattr(value, "load_state_dict")


def can_overwrite(present: object, saved: object) -> bool:
    """Return whether a tensor can be restored in place, so that all references to it see the new values."""
    if not (isinstance(present, torch.Tensor) and isinstance(saved, torch.Tensor)):
        return False
    return (present.shape, present.dtype) == (saved.shape, saved.dtype) and present.is_contiguous()


def is_plain(state: Any, depth: int = 0) -> bool:
    """Return whether `plain` keeps a state as it is. It would turn a `defaultdict` into a dict, or refuse an array."""
    if type(state) in (dict, OrderedDict):
        return is_plain([*state, *state.values()], depth)
    if type(state) in (list, tuple, set):
        return depth < _DEEPEST and all(is_plain(item, depth + 1) for item in state)
    return type(state) in (*_PLAIN, torch.Tensor) or isinstance(state, float)


def state_of(value: Any) -> Any:
    """Return the state of a tensor, a generator or an object with a `state_dict`; any other value as it is."""
    if isinstance(value, torch.Generator):
        return value.get_state()
    if isinstance(value, torch.Tensor):
        return value.detach()
    return value.state_dict() if hasattr(value, "load_state_dict") else value


def load_(target: Any, state: Any) -> None:
    """Load the result of `state_of` into a dict, a list, or an object for which `is_in_place` is true.

    Raises:
        ValueError: if a tensor has another shape or dtype.
    """
    if isinstance(target, torch.Generator):
        target.set_state(state)
    elif isinstance(target, torch.Tensor):
        # Earlier versions saved some sums in bfloat16 that are float32 now.
        is_widened = (state.dtype, target.dtype) == (torch.bfloat16, torch.float32)
        if target.shape != state.shape or (target.dtype != state.dtype and not is_widened):
            raise ValueError(f"{state.dtype} {tuple(state.shape)} was saved for {target.dtype} {tuple(target.shape)}")
        target.detach().copy_(state)
    elif hasattr(target, "load_state_dict"):
        target.load_state_dict(state)
    elif isinstance(target, list):
        target[:] = state
    else:
        target.clear()
        target.update(state)


def plain(state: Any, path: str) -> Any:
    """Return a state in the types that load without running code: tensors, numbers, text, and containers of them.

    Args:
        path: the name of the state, for errors.

    Raises:
        UserError: if a value has any other type; the message names it.
    """
    if type(state) in _PLAIN:
        return state
    if type(state) in (torch.Tensor, torch.nn.Parameter):
        return state.detach()
    if isinstance(state, Mapping):
        return {plain(key, path): plain(value, f"{path}[{key!r}]") for key, value in state.items()}
    if type(state) in (list, tuple, set):
        return type(state)(plain(member, f"{path}[{index}]") for index, member in enumerate(state))
    if isinstance(state, float):  # numpy's float64 is a subclass of float
        return float(state)
    kinds = "tensors, numbers, text, and lists, tuples, sets and dicts of them"
    raise UserError(f"{path} is a {type(state).__name__}, and a checkpoint holds only {kinds}: convert it to these")
