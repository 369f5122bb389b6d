"""Detects during a run that a model modifies its own parameters. A dry run sees only the first step.

An in-place write increments the version counter of the tensor used for it. `parameter.data` is a new tensor with a
version of its own, so `nn.Parameter.data` is wrapped, to track the aliases that it returns. No check reads the values
of a step.
"""

import sys
from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from functools import cache
from typing import Any, Literal, NamedTuple
from weakref import WeakKeyDictionary, WeakValueDictionary

import torch
from torch import nn

from harness.environment.patching import patch
from harness.errors import UserError
from harness.state.buffers import checksum

Kind = Literal["trainable", "frozen"]

_LATE = "after its dry run"  # the words with which messages say when the change happened
_FIXES = {
    "trainable": "use torch.nn.utils.parametrize, or algorithm=ddp",
    "frozen": "make it a buffer, or use algorithm=ddp",
}


class _InitialParameter(NamedTuple):
    """A parameter as it was before the first batch. `version` is None if the algorithm preserves writes to it."""

    name: str
    attribute: str
    parameter: nn.Parameter
    kind: Kind
    version: int | None
    storage: torch.UntypedStorage
    gradient: torch.Tensor | None


class WatchedParameters:
    """Watches the parameters of the models that one rank has built.

    A run calls `add` for each model, `begin` before the first batch, `check` after each, and `check_values` at the end.

    Args:
        lost: the kinds of parameters for which the algorithm would lose a write in the forward pass.
        rewritten: returns the frozen parameters that a dry run has changed. They are not watched, since the
            algorithm either preserves their changes or refuses the model.
    """

    def __init__(self, lost: Collection[Kind], rewritten: Callable[[], Collection[str]]) -> None:
        self._lost = lost
        self.rewritten = rewritten
        # The references are weak, since a pipeline stage frees the modules of other stages.
        self._models: list[WeakValueDictionary[str, nn.Module]] = []
        self._seen = WeakKeyDictionary[nn.Module, list[_InitialParameter]]()  # the records that `begin` has made
        self._copies: list[_InitialParameter] = []  # the records that `add_copies` has made
        # By id, the parameters to which a write would be lost, and is refused.
        self._guarded: dict[int, _InitialParameter] = {}
        # The results of `parameter.data` since the last check.
        self._aliases: list[tuple[_InitialParameter, torch.Tensor]] = []
        self._checksums: dict[int, int] = {}  # the initial checksums of the guarded frozen parameters, by id

    @contextmanager
    def watching(self) -> Iterator[None]:
        """Return a context in which this object is the calling thread's `watched_parameters()`."""
        token = _of_this_rank.set(self)
        try:
            yield
        finally:
            _of_this_rank.reset(token)

    def add(self, model: nn.Module) -> None:
        """Watch a new model from the next call of `begin` on."""
        self._models.append(WeakValueDictionary(dict(model.named_modules())))

    def begin(self) -> None:
        """Record the parameters of new models, which the algorithm has flattened or sharded by now."""
        for path, module in self.modules():
            if module._parameters and module not in self._seen:
                self._seen[module] = list(self._record_parameters(path, module))
        for key, record in self._guarded.items():
            if record.kind == "frozen" and key not in self._checksums:
                self._checksums[key] = checksum(record.parameter)

    def add_copies(self) -> None:
        """Also watch the parameters that exist only during a pass, such as the ones that FSDP gathers."""
        for path, module in self.modules():
            if any(_is_plain(weight) and id(weight) not in self._guarded for weight in module._parameters.values()):
                guarded_ids = set(self._guarded)
                records = self._record_parameters(path, module)
                self._copies += [record for record in records if id(record.parameter) not in guarded_ids]

    def check(self) -> None:
        """Refuse any write or replacement of a parameter since `begin`. Call it between two steps.

        Raises:
            UserError: naming the parameter.
        """
        aliases, self._aliases = self._aliases, []
        for record, alias in aliases:
            if alias._version:  # an alias begins at version 0, so it has been written to
                raise _make_change_error(record)
        for record in self._copies:
            _check_memory(record)
        for module, records in self._seen.items():
            for record in records:
                _check_memory(record)
                _check_place(record, module)

    def check_values(self) -> None:
        """Refuse a frozen parameter whose values have changed. Compiled code and numpy bypass version counters."""
        for key, before in self._checksums.items():
            if checksum(self._guarded[key].parameter) != before:
                raise _make_change_error(self._guarded[key])

    def note_alias(self, parameter: nn.Parameter, alias: torch.Tensor) -> None:
        """Remember a result of `parameter.data` until the next check."""
        if (record := self._guarded.get(id(parameter))) is not None:
            self._aliases.append((record, alias))

    def modules(self) -> Iterator[tuple[str, nn.Module]]:
        """Return the modules that are still in memory, with their paths."""
        return (pair for modules in self._models for pair in modules.items())

    def _record_parameters(self, path: str, module: nn.Module) -> Iterator[_InitialParameter]:
        """Yield a record of each plain parameter of a module, and guard those whose writes the algorithm would lose."""
        for attribute, parameter in module._parameters.items():
            if parameter is None or not _is_plain(parameter):
                continue
            name = f"{path}.{attribute}".lstrip(".")
            kind: Kind = "trainable" if parameter.requires_grad else "frozen"
            is_lost = kind in self._lost and not self._is_rewritten(parameter)
            version = parameter._version if is_lost else None
            record = _InitialParameter(
                name, attribute, parameter, kind, version, parameter.untyped_storage(), parameter.grad
            )
            if is_lost:
                _wrap_data()
                self._guarded.setdefault(id(parameter), record)
            yield record

    def _is_rewritten(self, parameter: nn.Parameter) -> bool:
        """Return whether a parameter is one of the frozen ones that the dry run has changed."""
        for name in self.rewritten():
            path, _, attribute = name.rpartition(".")
            if any(path in model and _get_parameter(model[path], attribute) is parameter for model in self._models):
                return True
        return False


_of_this_rank: ContextVar[WatchedParameters | None] = ContextVar("watched parameters", default=None)


def watched_parameters() -> WatchedParameters | None:
    """Return the calling rank's `WatchedParameters`; None outside of a run."""
    return _of_this_rank.get()


def _is_plain(parameter: nn.Parameter | None) -> bool:
    """Return whether a parameter is dense and not a DTensor. Modules compute only with gathered copies of DTensors."""
    return type(parameter) is nn.Parameter and parameter.layout == torch.strided


def _get_parameter(module: nn.Module, attribute: str) -> nn.Parameter | None:
    table = module._parameters
    return table[attribute] if attribute in table else None


def _check_memory(record: _InitialParameter) -> None:
    """Refuse a parameter that has been written to, given other memory or unfrozen since it was recorded."""
    parameter = record.parameter
    if record.version is not None:  # the algorithm would lose any write to this parameter
        if parameter._version != record.version or parameter.untyped_storage() is not record.storage:
            raise _make_change_error(record)
    elif record.kind == "trainable" and parameter.untyped_storage() is not record.storage:
        fix = "write `weight.data.copy_(new)` in place of `weight.data = new`"
        cause = f"the model replaces the parameter {record.name} {_LATE}"
        raise UserError(f"{cause}, so the optimizer would miss it: {fix}")
    if record.kind == "frozen" and parameter.requires_grad:
        fix = "leave it trainable from the start, and detach it for as long as it should stay frozen"
        raise UserError(f"the model unfreezes the parameter {record.name} {_LATE}, and no optimizer has it: {fix}")


def _check_place(record: _InitialParameter, module: nn.Module) -> None:
    """Refuse a parameter that its module no longer holds, or whose gradient is another tensor by now."""
    if _get_parameter(module, record.attribute) is not record.parameter:
        fix = "write `weight.data.copy_(new)` in place of a new nn.Parameter"
        raise UserError(f"the model replaces the parameter {record.name}, so the run would lose the new one: {fix}")
    if record.gradient is not None and record.parameter.grad is not record.gradient:
        fix = "call no `zero_grad` there, and take inner gradients with torch.autograd.grad"
        cause = f"the loss replaces the gradient of {record.name} {_LATE}"
        raise UserError(f"{cause}, so the optimizer would miss it: {fix}")


def _make_change_error(record: _InitialParameter) -> UserError:
    cause = f"the forward pass changes the parameter {record.name} {_LATE}"
    return UserError(f"{cause}, which this algorithm would lose: {_FIXES[record.kind]}")


@cache
def _wrap_data() -> None:
    """Wrap `nn.Parameter.data`, once per process, so that it reports the aliases that it returns."""
    original: Any = torch.Tensor.data

    def get(parameter: nn.Parameter) -> torch.Tensor:
        alias = original.__get__(parameter)
        watched = _of_this_rank.get()
        # Only the model's writes count, so aliases are ignored if the caller is torch's distributed code, such as FSDP.
        if watched is not None and not sys._getframe(1).f_globals.get("__name__", "").startswith("torch.distributed"):
            watched.note_alias(parameter, alias)
        return alias

    patch(nn.Parameter, "data", property(get, original.__set__))
