"""Tensors whose values are elsewhere, such as in the shards of several workers, and are read when they are needed.

Unchanged code can run and save a model with lazy parameters, with only a few of them in memory at a time.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace
from functools import partial
from typing import Any

import torch
from torch import nn

from harness.environment.torch_private import tree_leaves, tree_map_only
from harness.errors import UserError
from harness.state.deferred.model import replace_, swap_

Read = Callable[[], torch.Tensor]
_SAME = torch.ops.aten.detach.default, torch.ops.aten.alias.default  # their result shares its argument's `ValueSource`


@dataclass(eq=False)
class ValueSource:
    """The source of the values of a lazy tensor and of its aliases.

    Args:
        read: returns the values.
        postpones: whether operators return lazy tensors too. Otherwise they read their arguments and compute.
        base: the source of the tensor that this one is a view of. A write to the view does not reach the base, which
            then becomes unreadable.
    """

    read: Read
    postpones: bool
    base: ValueSource | None = None


class LazyTensor(torch.Tensor):
    """A tensor with the shape and dtype of another, which takes no memory."""

    source: ValueSource

    @staticmethod
    def __new__(cls, like: torch.Tensor, device: torch.device, source: ValueSource) -> LazyTensor:
        """Make a tensor that claims to be on a device."""
        lazy = torch.Tensor._make_wrapper_subclass(cls, like.shape, like.stride(), dtype=like.dtype, device=device)
        lazy.source = source
        return lazy

    @property
    def data(self) -> torch.Tensor:
        """An alias of the tensor. It is overridden since torch's setter would not update the source."""
        return self.detach()

    @data.setter
    def data(self, values: torch.Tensor) -> None:
        self.source.read = _make_reader(values)

    def numpy(self, *, force: bool = False) -> Any:
        """Return the values as an array."""
        return values_of(self).numpy(force=force)

    def tolist(self) -> Any:
        """Return the values as nested lists."""
        return values_of(self).tolist()

    def __reduce_ex__(self, protocol: Any) -> Any:
        return values_of(self).__reduce_ex__(protocol)

    def __deepcopy__(self, memo: dict) -> torch.Tensor:
        copy = LazyTensor(self, self.device, replace(self.source))
        vars(copy).update(vars(self), source=copy.source)
        return copy.requires_grad_(self.requires_grad and isinstance(self, nn.Parameter))

    @classmethod
    def __torch_dispatch__(cls, func: Any, types: Any, args: tuple = (), kwargs: dict | None = None) -> Any:  # type: ignore[override]
        if func.is_view and torch.is_inference_mode_enabled() and not args[0].is_inference():
            with torch.inference_mode(False):  # torch gives a view the version counter of its base
                return cls.__torch_dispatch__(func, types, args, kwargs)
        if func in _SAME:
            return LazyTensor(args[0], args[0].device, args[0].source)
        lazy = next(leaf for leaf in tree_leaves((args, kwargs)) if isinstance(leaf, LazyTensor))
        readers = tree_map_only(LazyTensor, lambda tensor: _Argument(tensor.source.read), (args, kwargs or {}))
        compute = partial(_compute, func, *readers)
        if func._schema.is_mutable:
            return _apply_in_place(func, args[0], *readers) if isinstance(args[0], LazyTensor) else compute()
        if not lazy.source.postpones:
            return compute()
        return _postpone_operator(func, args, kwargs or {}, compute, lazy.device)


def values_of(tensor: torch.Tensor) -> torch.Tensor:
    """Return the values of a lazy tensor, and any other tensor as it is."""
    return _make_reader(tensor)()


def memory_of(tensor: torch.Tensor) -> int:
    """Return an id of a tensor's memory, which its aliases share. It works for lazy tensors too."""
    return id(tensor.source) if isinstance(tensor, LazyTensor) else tensor.data_ptr()


def make_lazy_(model: nn.Module, device: torch.device, read: Callable[[str], torch.Tensor], postpones: bool) -> None:
    """Make a model's parameters lazy. They stay the same objects, with their ties, attributes and other references.

    Args:
        read: returns the values of a parameter, given its name; a tied parameter has its first name.
    """
    for name, parameter in model.named_parameters():
        if parameter.layout == torch.strided:
            lazy = LazyTensor(parameter, device, ValueSource(partial(read, name), postpones))
            parameter.__class__ = LazyTensor  # type: ignore[assignment]
            vars(parameter).update(source=lazy.source, _is_param=True)
            swap_(parameter, lazy.requires_grad_(parameter.requires_grad))
        else:
            replace_(parameter, read(name))


@contextmanager
def read_for_forward(model: nn.Module) -> Iterator[None]:
    """Materialize each module's lazy parameters during its `forward`, as kernels outside of torch need."""
    replaced: list[tuple[nn.Module, dict[str, Any]]] = []  # a stack of the running modules, with their lazy parameters

    def begin(module: nn.Module, _: Any) -> None:
        table: dict[str, Any] = module._parameters
        lazy_parameters = {name: weight for name, weight in table.items() if isinstance(weight, LazyTensor)}
        replaced.append((module, lazy_parameters))
        for name, parameter in lazy_parameters.items():
            table[name] = _materialize_parameter(parameter)

    def end(*_: Any) -> None:
        module, lazy_parameters = replaced.pop()
        module._parameters.update(lazy_parameters)

    owners = [module for module in model.modules() if module._parameters]
    hooks = [module.register_forward_pre_hook(begin, prepend=True) for module in owners]
    hooks += [module.register_forward_hook(end, always_call=True) for module in owners]
    try:
        yield
    finally:
        while replaced:  # the modules whose `forward` was interrupted
            end()
        for hook in hooks:
            hook.remove()


@dataclass(frozen=True)
class _Argument:
    """A lazy argument as it was when its operator was called."""

    read: Read


def _materialize_parameter(lazy: LazyTensor) -> torch.Tensor:
    """Materialize a lazy parameter, with its attributes. With autograd on, gradients flow to the lazy one."""
    is_linked = torch.is_grad_enabled() and lazy.requires_grad
    parameter = lazy.clone() if is_linked else nn.Parameter(values_of(lazy), lazy.requires_grad)
    vars(parameter).update(vars(lazy))
    return parameter


def _make_reader(tensor: torch.Tensor) -> Read:
    return tensor.source.read if isinstance(tensor, LazyTensor) else lambda: tensor


def _compute(func: Any, args: tuple, kwargs: dict) -> Any:
    """Read the lazy arguments of an operator, and call it."""
    args, kwargs = tree_map_only(_Argument, lambda argument: argument.read(), (args, kwargs))
    return func(*args, **kwargs)


def _apply_in_place(func: Any, target: LazyTensor, args: tuple, kwargs: dict) -> LazyTensor:
    """Apply an in-place operator to a lazy tensor: at its next read if the source postpones, else now."""
    base = target.source.base
    while base is not None:  # the write does not reach the tensors that the target is a view of
        base.read = partial(_refuse_read, func)
        base = base.base
    before = target.source.read
    after = partial(_compute, func, (_Argument(lambda: before().clone()), *args[1:]), kwargs)
    target.source.read = after if target.source.postpones else _make_reader(after())
    return target


def _refuse_read(func: Any) -> torch.Tensor:
    raise UserError(f"{func} has changed a view of a parameter while the workers save the model: set evaluate_on=main")


def _postpone_operator(func: Any, args: tuple, kwargs: dict, compute: Callable[[], Any], device: torch.device) -> Any:
    """Return an operator's results as lazy tensors, or computed at once if their shapes depend on values."""

    def on_meta(tensor: torch.Tensor) -> torch.Tensor:
        return torch.empty_strided(tensor.shape, tensor.stride(), dtype=tensor.dtype, device="meta")

    meta_args, meta_kwargs = tree_map_only(torch.Tensor, on_meta, (args, kwargs))
    try:
        results = func(*meta_args, **meta_kwargs | ({"device": torch.device("meta")} if "device" in kwargs else {}))
    except RuntimeError:  # this includes NotImplementedError
        return compute()
    numbers = iter(range(len(tree_leaves(results))))  # each lazy result remembers its position among the results
    base = args[0].source if func.is_view else None

    def make_lazy(meta_result: torch.Tensor) -> LazyTensor:
        number = next(numbers)
        return LazyTensor(meta_result, device, ValueSource(lambda: tree_leaves(compute())[number], True, base))

    are_tensors = all(map(torch.is_tensor, tree_leaves(results)))
    return tree_map_only(torch.Tensor, make_lazy, results) if are_tensors else compute()
