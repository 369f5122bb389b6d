"""Finds the attributes that training changes, and that evaluation or a checkpoint lacks.

An evaluated model has the trained parameters and buffers. Its other attributes are the initial ones, as is all state of
the loss. So a dry run takes two training passes, restores the changed attributes one by one, and watches whether the
loss in eval mode moves. A cache, or a value that each pass overwrites, does not move it. A change that begins after a
warm-up is not found, since no check may follow the training in train mode.
"""

import math
import warnings
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any, NamedTuple

import torch
from torch import nn

from harness.environment.torch_private import tree_leaves
from harness.errors import guard_optional_check
from harness.problems.base import Problem
from harness.problems.dry_runs import cached_on_problem, dry_run_model, first_samples
from harness.state.attributes import has_extra_state
from harness.state.buffers import checksum, kept_buffers
from harness.state.fingerprints import take_fingerprint
from harness.state.kept_attributes import KeptAttributes, list_owners, locate_attributes
from harness.state.lazy_copies import is_ordinary
from harness.state.loss_state import LOSS_PATH, use_rank_loss
from harness.state.random_streams import forked_generators

_PASSES = 2
_TRIED = 12  # this many attributes are restored one by one, and the others at once
_HASHED_ELEMENTS = 2**14  # hashing a vocabulary or a frozen network would take seconds

Attribute = tuple[str, str]  # the path of an object, and a name in it


class ChangedAttributes(NamedTuple):
    """The full names of attributes, such as "model.gate.temperature" or "problem.loss.centres".

    Args:
        changed: all that training changes, except the model's parameters and buffers.
        missed: some of these on which the loss in eval mode depends, so that an evaluation misses their change.
        is_loss_shared: whether all uses of the loss get the same object, such as one that was made at import.
        unsaved: the changed attributes of the model that a checkpoint lacks.
    """

    changed: tuple[str, ...] = ()
    missed: tuple[str, ...] = ()
    is_loss_shared: bool = False
    unsaved: tuple[str, ...] = ()


@cached_on_problem
def find_changed_attributes(problem: Problem) -> ChangedAttributes:
    """Return the attributes that a dry run changes; none if it cannot be done."""
    if problem.is_fake or not problem._has_users_script:
        return ChangedAttributes()
    _ = problem.loss_terms  # its dry runs must not run inside this one
    with guard_optional_check(), dry_run_model(problem, needs_values=True) as model:
        device = next(model.parameters()).device
        rank_loss = problem._build_rank_loss(device)  # a loss object is either copied for each rank, or shared by all
        shared_loss = problem._find_shared_loss(device)
        with use_rank_loss(rank_loss), warnings.catch_warnings(action="ignore"):
            attributes = _train_and_restore(problem, model, shared_loss if rank_loss is None else rank_loss.function)
        return attributes._replace(is_loss_shared=shared_loss is not None)
    return ChangedAttributes()  # the dry run has failed, and the guard has suppressed its error


def _train_and_restore(problem: Problem, model: nn.Module, loss: Callable | None) -> ChangedAttributes:
    """Take the training passes, and classify the attributes that they have changed. All are restored at the end."""
    modules = list_owners(model, "model")
    model_attributes = _Attributes(modules, tensors_too=False)
    loss_attributes = _Attributes(list_owners(loss, LOSS_PATH), tensors_too=True)
    with model_attributes.keep() as initial_model, loss_attributes.keep() as initial_loss:
        for passes_done in range(_PASSES + 1):  # a reading before the first pass, and one after each
            if passes_done > 0:
                problem.loss(model, first_samples(problem))
            model_attributes.take_reading()
            loss_attributes.take_reading()
        lost = [attribute for attribute in model_attributes.list_changed() if _is_lost_on_resume(modules, *attribute)]
        activations = [attribute for attribute in lost if _has_activation(modules, *attribute)]
        model.eval()
        if isinstance(loss, nn.Module):
            loss.eval()
        evaluate = partial(_evaluate, problem, model, model_attributes, loss_attributes)
        missed = _find_missed(model_attributes, initial_model, evaluate)
        missed = missed + _find_missed(loss_attributes, initial_loss, evaluate)
    changed = model_attributes.list_changed() + loss_attributes.list_changed()
    # A checkpoint may lose a stored activation without harm, unless a later pass reads it, as in a stateful LSTM.
    harmless = [attribute for attribute in activations if attribute not in missed]
    unsaved = [".".join(attribute) for attribute in lost if attribute not in harmless]
    return ChangedAttributes(tuple(map(".".join, changed)), tuple(map(".".join, missed)), unsaved=tuple(unsaved))


def _is_lost_on_resume(modules: Mapping[str, nn.Module], path: str, name: str) -> bool:
    """Return whether a checkpoint lacks an attribute: neither `ModuleAttributes` nor `get_extra_state` saves it."""
    value = vars(modules[path])[name]
    if type(value) in (bool, int, float, torch.Tensor, torch.Generator) and not _has_activation(modules, path, name):
        return False  # `ModuleAttributes` saves these types
    owner_and_parents = [module for outer, module in modules.items() if path == outer or path.startswith(f"{outer}.")]
    return not any(map(has_extra_state, owner_and_parents))


def _has_activation(modules: Mapping[str, nn.Module], path: str, name: str) -> bool:
    return any(torch.is_tensor(leaf) and leaf.requires_grad for leaf in tree_leaves(vars(modules[path])[name]))


class _Attributes:
    """The attributes of the model or of the loss, with their values before and after each pass."""

    def __init__(self, owners: Mapping[str, Any], tensors_too: bool) -> None:
        self._owners = owners
        self._tensors_too = tensors_too
        self._readings: list[dict[Attribute, float | str]] = []

    def keep(self) -> KeptAttributes:  # a context that restores the attributes at its end, or singly by `restore`
        return KeptAttributes(self._owners, self._tensors_too)

    def take_reading(self) -> None:
        """Record the current value of each attribute: a number as it is, and anything else as a hash in a string."""
        owner_ids = set(map(id, self._owners.values()))
        reading = {}
        for path, owner in self._owners.items():
            for name, table in locate_attributes(owner, self._tensors_too).items():
                value = table[name]
                if type(value) in (int, float):
                    reading[path, name] = value
                elif isinstance(value, list | dict | set) and len(value) > _HASHED_ELEMENTS:
                    reading[path, name] = str(_hash_items(value))
                elif is_ordinary(value) and value.numel() > _HASHED_ELEMENTS:
                    reading[path, name] = str(checksum(value.contiguous()))
                else:
                    reading[path, name] = str(take_fingerprint(value, owner_ids))
        self._readings.append(reading)

    def list_changed(self) -> list[Attribute]:
        changed = []
        for path, name in self._readings[-1]:
            values = {repr(reading.get((path, name))) for reading in self._readings}  # as a text, nan equals itself
            if len(values) > 1 and name != "training":  # evaluation sets the mode itself
                changed.append((path, name))
        # Only the first `_TRIED` are restored singly. So numbers go before hashed values, which are mostly activations.
        return sorted(changed, key=lambda attribute: isinstance(self._readings[-1][attribute], str))


def _hash_items(container: list | dict | set) -> int:
    """Return a hash of a container's items, in which a tensor counts by its identity; its length if that fails."""
    try:
        return hash(tuple(container.values() if isinstance(container, dict) else container))
    except TypeError:
        return len(container)


def _find_missed(attributes: _Attributes, initial: KeptAttributes, evaluate: Callable[[], float]) -> list[Attribute]:
    """Restore the changed attributes, and return some on which the evaluated loss depends."""
    changed = attributes.list_changed()
    if not changed:
        return []
    trained = evaluate()
    if not _are_close(trained, evaluate()):  # the code has noise of its own
        return []
    missed = []
    loss = trained
    for attribute in changed[:_TRIED]:
        initial.restore(*attribute)
        previous = loss
        loss = evaluate()
        if not _are_close(previous, loss):
            missed.append(attribute)
    for attribute in changed[_TRIED:]:
        initial.restore(*attribute)
    # A half-restored cache moves the loss too. So nothing is missed if the loss is as before once all are restored.
    if _are_close(trained, evaluate()):
        return []
    return missed or changed[_TRIED:]  # if no single one has moved the loss, those restored at once have


def _evaluate(problem: Problem, model: nn.Module, model_attributes: _Attributes, loss_attributes: _Attributes) -> float:
    """Return the loss of a batch, or nan if it fails. The model and the loss stay as they are."""
    with kept_buffers(model), model_attributes.keep(), loss_attributes.keep(), forked_generators(0), torch.no_grad():
        try:
            return float(problem.loss(model, first_samples(problem)))
        except Exception:  # the user's code may raise anything
            return math.nan


def _are_close(first: float, second: float) -> bool:
    return math.isclose(first, second, rel_tol=1e-6) or (math.isnan(first) and math.isnan(second))
