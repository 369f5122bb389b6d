"""Gives each use a model of its own, although the user's function may return the same layers every time.

A script may have `def get_model(): return model`, or make a backbone when it is imported. Ranks, baselines and
evaluations would then overwrite each other's weights. So they get copies, and the original stays untouched.
`harness/problems/shared_layers.py` tests whether a copy trains as the original does.
"""

import copy
import weakref
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, contextmanager
from contextvars import ContextVar
from types import CellType, FunctionType
from typing import Any, NoReturn

from torch import nn
from torch.utils.weak import WeakIdKeyDictionary

from harness.environment.torch_private import _disable_current_modes
from harness.errors import UserError, summarize_error
from harness.state.buffers import checksum, kept_buffers
from harness.state.compiled import compile_copy_
from harness.state.deferred.model import bytes_of
from harness.state.deferred.recording import Recording
from harness.state.kept_attributes import locate_attributes
from harness.state.lazy_copies import copy_lazily, is_ordinary
from harness.state.random_streams import GeneratorStates, forked_generators

NEW_MODEL = "make new layers in each call, and do not use the model through a global variable"
_SHARED = "shared by two builds"  # `results[_SHARED, function's name]` has the names of the shared tensors and layers
_EDITS = "edits a shared model"  # `results[_EDITS, function's name]` has the message that has refused the function
_UNCOPIED = ("copies train differently",)  # this key is in `results` after `give_up`
_UNWRAPPED = ("had wrappers",)  # this key is in `results` after `note_wrappers`
_HOOKS = ("_forward_pre_hooks", "_forward_hooks", "_backward_pre_hooks", "_backward_hooks")
_lent: ContextVar[ExitStack | None] = ContextVar("restores the originals that are lent", default=None)
_originals: ContextVar[WeakIdKeyDictionary | None] = ContextVar("the originals that a rank has copied", default=None)


class ModelCopies:
    """Calls the functions that make a problem's model, and remembers whether their results must be copied.

    Args:
        results: the dict in which the findings are stored, under the keys above.
        large_bytes: the size from which two models are not kept in memory at once.
    """

    def __init__(self, results: dict[tuple, Any], large_bytes: int) -> None:
        self._results = results
        self._large_bytes = large_bytes

    @property
    def shared(self) -> list[str]:
        """The names of the tensors and layers that two builds have had in common."""
        return [name for key, names in self._results.items() if key[0] == _SHARED for name in names]

    @property
    def has_given_up(self) -> bool:
        """Whether all uses get the original."""
        return _UNCOPIED in self._results

    @property
    def had_wrappers(self) -> bool:
        """Whether the wrappers of `torch.compile` have been removed from a model."""
        return _UNWRAPPED in self._results

    def note_wrappers(self) -> None:
        """Remember that the wrappers of `torch.compile` are removed from a model."""
        self._results[_UNWRAPPED] = True

    def give_up(self) -> None:
        """Let all further uses get the original."""
        self._results[_UNCOPIED] = True

    def build(self, make: Callable[[], nn.Module], name: str) -> nn.Module:
        """Return the model that `make` builds, or a copy if its builds share parts. `name` is the user's function."""
        if (_EDITS, name) in self._results:  # a further call would meet the edited model, and hide the cause
            raise UserError(self._results[_EDITS, name])
        if (_SHARED, name) in self._results:
            model = make()
        else:
            model, self._results[_SHARED, name] = self._make_twice(make, name)
        if self.has_given_up or not self._results[_SHARED, name]:
            return model
        lent = _lent.get()  # None outside of `lend_originals`
        if lent is None:
            _note_originals(model)
            return _copy_model(model)
        lent.enter_context(kept_buffers(model, dict(model.named_parameters())))
        return model

    def _make_twice(self, make: Callable[[], nn.Module], name: str) -> tuple[nn.Module, tuple[str, ...]]:
        """Return a model, and the names of the parts that it shares with an earlier one.

        Raises:
            UserError: if each call edits the same layers again, as when it wraps one in an adapter.
        """
        with forked_generators():
            first = make()
        if not isinstance(first, nn.Module):  # a later check refuses it
            return first, ()
        earlier = weakref.WeakValueDictionary({_identify(part): part for _, part in _list_parts(first)})
        if sum(map(bytes_of, first.parameters())) >= self._large_bytes:
            del first
        generators = GeneratorStates.now()
        second = self._make_again(make, name)
        shared = tuple(path for path, part in _list_parts(second) if _identify(part) in earlier)
        if not shared:
            return second, ()
        # The builds share parts. A third one, with the second one's random numbers, shows whether a call edits them.
        before = _describe_model(second)
        of_second = {_identify(part): part for _, part in _list_members(second)}  # the values keep the ids unique
        generators.restore()
        third = self._make_again(make, name)
        reused = tuple(f"{path}." for path, part in _list_members(third) if _identify(part) in of_second)
        after = _describe_model(third)
        for path, _ in sorted(after.items() ^ before.items()):  # the members that differ between the two builds
            is_in_both = path in before and path in after
            if not is_in_both or f"{path}.".startswith(reused):  # a new part's values may come from its own generator
                self._refuse_edit(name, f"changes {path} again")
        return third, shared

    def _make_again(self, make: Callable[[], nn.Module], name: str) -> nn.Module:
        try:
            return make()
        except UserError as error:
            cause: BaseException = error
            while cause.__cause__:
                cause = cause.__cause__
            self._refuse_edit(name, f"fails ({summarize_error(cause)})")

    def _refuse_edit(self, name: str, effect: str) -> NoReturn:
        fix = "if it edits a model that was made at import, let it edit a `copy.deepcopy` of that"
        self._results[_EDITS, name] = f"{name} is called for each worker, but a further call {effect}: {fix}"
        raise UserError(self._results[_EDITS, name])


@contextmanager
def lend_originals() -> Iterator[None]:
    """Run a block that gets the original models. Their tensors and attributes are restored afterwards."""
    with ExitStack() as undo:
        undo.callback(_lent.reset, _lent.set(undo))
        yield


@contextmanager
def watch_originals() -> Iterator[Iterable[nn.Parameter]]:
    """Run a block that trains copies. A term of the loss may reach an original only after a warm-up.

    Yields:
        the parameters of which the block has got copies so far.

    Raises:
        UserError: if an original has got a gradient, which the copy then lacks.
    """
    originals = WeakIdKeyDictionary()  # maps each parameter to its name and the result of `_mark_gradient`
    token = _originals.set(originals)
    try:
        yield originals
    finally:
        _originals.reset(token)
    for parameter, (name, mark) in originals.items():
        if _mark_gradient(parameter) != mark:
            cause = f"the loss reads {name} of the model that was made at import, but the run has trained a copy"
            raise UserError(f"{cause}: {NEW_MODEL}")


def _note_originals(model: nn.Module) -> None:
    originals = _originals.get()
    if originals is not None:
        for name, parameter in model.named_parameters():
            originals.setdefault(parameter, (name, _mark_gradient(parameter)))


def _mark_gradient(parameter: nn.Parameter) -> Any:
    """Return a value that changes when a parameter's gradient is set, replaced or added to."""
    return None if parameter.grad is None else (id(parameter.grad), parameter.grad._version)


def _list_parts(model: nn.Module) -> Iterator[tuple[str, Any]]:
    """Yield what a use may change: the parameters, the buffers, and the layers whose mode matters, such as dropout."""
    yield from model.named_parameters()
    yield from model.named_buffers()
    for name, module in model.named_modules():
        forward = vars(type(module)).get("forward")
        if isinstance(forward, FunctionType) and "training" in forward.__code__.co_names:
            yield name, module


def _list_members(model: nn.Module) -> list[tuple[str, Any]]:
    """Return all modules, parameters and buffers, with names that begin with "model"."""
    return [*model.named_modules(prefix="model"), *model.named_parameters("model"), *model.named_buffers("model")]


def _describe_model(model: nn.Module) -> dict[str, str]:
    """Return the class of each module and a checksum of each tensor that has values, by name."""
    description = {}
    with _disable_current_modes():
        for path, part in _list_members(model):
            description[path] = str(checksum(part.contiguous())) if is_ordinary(part) else type(part).__name__
    return description


def _identify(part: Any) -> int:
    """Return a part's id. A trainable parameter gets its memory's address, which each `nn.Parameter(tensor)` shares."""
    with _disable_current_modes():
        address = part.data_ptr() if is_ordinary(part) and part.requires_grad else 0
        return address or id(part)


def _copy_model(model: nn.Module) -> nn.Module:
    """Return a deep copy whose hooks refer to the copy. Frozen parameters take no memory until they are written to."""
    copies = _copy_frozen_parameters(model) | _find_uncopyable_attributes(model)  # by the id of the original
    copied = copy.deepcopy(model, copies)
    for original, parameter in zip(model.parameters(), copied.parameters(), strict=True):
        if is_ordinary(original):  # torch copies neither a parameter's attributes nor its hooks
            vars(parameter).update(vars(original))
            for hook in (original._backward_hooks or {}).values():
                parameter.register_hook(_rebind(hook, copies))
    for module in copied.modules():
        for table in (vars(module), *(vars(module).get(name, {}) for name in _HOOKS)):
            table.update({key: _rebind(value, copies) for key, value in table.items()})
    compile_copy_(copied, model)
    return copied


def _copy_frozen_parameters(model: nn.Module) -> dict[int, Any]:
    copies: dict[int, Any] = {}
    with _disable_current_modes() as modes:
        if any(isinstance(mode, Recording) for mode in modes):  # the tensors may have no values yet
            return copies
        for parameter in model.parameters():
            values = None if parameter.requires_grad else copy_lazily(parameter)
            if values is not None:
                copies[id(parameter)] = nn.Parameter(values, requires_grad=False)
    return copies


def _find_uncopyable_attributes(model: nn.Module) -> dict[int, Any]:
    """Return the values that all copies have to share, such as locks and open files, by their ids."""
    skipped = {id(part): part for part in (*model.modules(), *model.parameters(), *model.buffers())}
    uncopyable = {}
    for module in model.modules():
        for name, table in locate_attributes(module, tensors_too=False).items():
            try:
                copy.deepcopy(table[name], skipped)
            except Exception:  # copying runs the user's code
                uncopyable[id(table[name])] = table[name]
    return uncopyable


def _rebind(value: Any, copies: dict[int, Any]) -> Any:
    """Return a closure with the copies of its variables, and any other value as it is. `deepcopy` leaves closures."""
    if not isinstance(value, FunctionType) or value.__closure__ is None:
        return value
    cells = []
    for cell in value.__closure__:
        is_copied = cell != CellType() and id(cell.cell_contents) in copies  # a cell may be empty
        cells.append(CellType(copies[id(cell.cell_contents)]) if is_copied else cell)
    function = FunctionType(value.__code__, value.__globals__, value.__name__, value.__defaults__, tuple(cells))
    function.__kwdefaults__ = value.__kwdefaults__
    vars(function).update(vars(value))
    return function
