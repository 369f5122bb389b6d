"""The state that a user's loss keeps in its attributes, such as the counter of an annealed term.

Each rank makes a loss of its own, which only its training advances, and checkpoints save it as they save the parts of
an algorithm (`part_states.py`). Dry runs and evaluations use another one, and put its state back after each call. State
in global variables and closures is not seen. Evaluations still advance a Python generator, and an array of over 1 MiB,
that a loss keeps. A loss that fails or is not finite in eval mode is evaluated in train mode.

A snapshot has what training has changed in the loss, as one more attribute of the model (`attribute_values.py`). So an
evaluation gets the state of the lowest rank that has computed a loss. Saved weights do not have it.
"""

import inspect
from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager, nullcontext
from contextvars import ContextVar
from functools import partial
from typing import Any

import torch
from torch import nn

from harness.environment.torch_private import _disable_current_modes
from harness.state.attribute_values import SUFFIX, Encoder, load_entry_
from harness.state.buffers import checksum
from harness.state.fingerprints import take_fingerprint
from harness.state.kept_attributes import KeptAttributes, list_owners, locate_attributes
from harness.state.lazy_copies import is_ordinary

LOSS_PATH = "problem.loss"  # the name of the loss in messages and in checkpoints
_ATTRIBUTE = "_state_of_the_loss"  # the attribute of an evaluated model that has the state of its loss
LOSS_STATE = _ATTRIBUTE + SUFFIX  # its name among the buffers of a snapshot

type TrainedState = Mapping[tuple[str, str], torch.Tensor]  # encoded attributes, by their owner's path and their name


class RankLoss:
    """The loss that one rank trains with.

    Args:
        setting: the value of `problem.loss` from which the function was made.
    """

    def __init__(self, function: Callable, setting: Any, device: torch.device) -> None:
        self.function = function
        self.setting = setting
        self.device = device
        self._owners = list_owners(function, LOSS_PATH)
        self._owner_ids = set(map(id, self._owners.values()))
        self._initial = {(path, name): self._read_version(value) for path, name, value in self._list_attributes()}

    def encode_for_snapshot(self) -> dict[str, torch.Tensor]:
        """Return the changed attributes as one entry among a snapshot's buffers; no entry if none has changed."""
        changed = {}
        for path, name, value in self._list_attributes():
            if self._read_version(value) != self._initial.get((path, name)):
                plain = value.detach() if isinstance(value, nn.Parameter) else value  # an `Encoder` skips parameters
                changed[path, name] = Encoder(self._owner_ids).encode(plain)
        return {LOSS_STATE: Encoder().encode(changed)} if changed else {}

    def _list_attributes(self) -> Iterator[tuple[str, str, Any]]:
        for path, owner in self._owners.items():
            for name, table in locate_attributes(owner).items():
                if name != "training":  # evaluation sets the mode itself
                    yield path, name, table[name]

    def _read_version(self, value: Any) -> int:
        """Return a number that changes with an attribute. A frozen network is too large to be fingerprinted."""
        with _disable_current_modes():
            if isinstance(value, nn.Parameter) and is_ordinary(value):
                return checksum(value.contiguous())
            return take_fingerprint(value, self._owner_ids)


def find_trained_state(model: nn.Module) -> TrainedState:
    """Return the state of the loss that a snapshot has given to a model, or to the first member of an ensemble."""
    return next((vars(module)[_ATTRIBUTE] for module in model.modules() if _ATTRIBUTE in vars(module)), {})


def load_trained_state_(loss: Callable, state: TrainedState, device: torch.device) -> None:
    """Write the result of `find_trained_state` into a loss."""
    owners = list_owners(loss, LOSS_PATH)
    for (path, name), encoded in state.items():
        if path in owners:  # training may have added a submodule
            table = locate_attributes(owners[path]).get(name, vars(owners[path]))
            load_entry_(table, name, encoded, device)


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


def keep_rank_loss() -> AbstractContextManager[Any]:
    """Return a context for passes that are no steps, after which the calling rank's loss is as before."""
    loss = get_rank_loss()
    return nullcontext() if loss is None else keep_state(loss.function)


def keep_state(loss: Callable) -> KeptAttributes:
    """Return a context after which a loss has the attributes, the tensors and the mode that it had before."""
    return KeptAttributes(list_owners(loss, LOSS_PATH))
