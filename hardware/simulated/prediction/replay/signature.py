"""Tells which modules do the same work: those whose code, settings, hooks and tensors' shapes are equal."""

from collections.abc import Callable, Hashable, Iterator
from contextlib import ExitStack, contextmanager
from enum import Enum
from functools import partial
from types import BuiltinFunctionType, FunctionType, MethodType, ModuleType
from typing import Any, cast

import torch
import torch.distributed as dist
from torch import nn

from hardware.simulated.prediction.replay.tape import NotRepeatable
from hardware.simulated.prediction.replay.tensors import Like
from harness.environment.patching import patch
from harness.environment.torch_private import FakeTensor

POSITION = "layer_idx"  # the attribute in which the blocks of transformers differ, although few of them read it
_BY_VALUE = (int, float, str, bytes, type(None), Enum, range, torch.dtype, torch.device, torch.memory_format)
_BY_IDENTITY = (type, BuiltinFunctionType, ModuleType, torch._ops.OpOverload, torch._ops.OpOverloadPacket)
_HOOKS = ("_forward_pre_hooks", "_forward_hooks", "_backward_pre_hooks", "_backward_hooks")
_MODULE_BOOKKEEPING = set(vars(nn.Module())) - {"training", "_parameters", "_buffers", "_modules"}  # mostly for hooks
_MOST_OBJECTS = 2000  # a block that refers to more, as to a whole model or to FSDP's state, is not compared


class Signature:
    """Turns objects into hashable descriptions, which are equal if the objects have equal content.

    Args:
        position: returns the position of a process group among those of the rank.
    """

    def __init__(self, position: Callable[[dist.ProcessGroup], int | None]) -> None:
        self._position = position
        self._seen: dict[int, tuple[int, object]] = {}  # by id: the visit's number, and the object, lest ids be reused

    def of_forward(self, module: nn.Module, forward: Callable[..., Any]) -> Hashable:
        """Describe a module without its own hooks, which run outside of `forward`.

        Raises:
            NotRepeatable: if it refers to something whose content cannot be compared.
        """
        self._seen[id(module)] = 0, module
        return self._describe_module(module, is_root=True), self.of(forward)

    def of(self, thing: Any) -> Hashable:
        """Describe an object; see `of_forward`."""
        if isinstance(thing, _BY_VALUE):
            return cast(Hashable, (type(thing), thing))
        if isinstance(thing, _BY_IDENTITY):
            return thing
        if isinstance(thing, list | tuple):
            return type(thing), *[self.of(part) for part in thing]
        if isinstance(thing, dict):
            return dict, *[(self.of(key), self.of(value)) for key, value in thing.items()]
        if isinstance(thing, set | frozenset):
            return frozenset([self.of(member) for member in thing])
        if id(thing) in self._seen:  # a shared object or a cycle
            visit_number, _ = self._seen[id(thing)]
            return "again", visit_number
        if len(self._seen) > _MOST_OBJECTS:
            raise NotRepeatable("it refers to too many objects")
        self._seen[id(thing)] = len(self._seen), thing
        return self._describe_object(thing)

    def _describe_object(self, thing: Any) -> Hashable:
        if isinstance(thing, FakeTensor):
            layout = Like.of(thing)  # parameters may lie anywhere in one flat vector
            return layout._replace(offset=0, storage_bytes=0) if isinstance(thing, nn.Parameter) else layout
        if isinstance(thing, nn.Module):
            content = self._describe_module(thing, is_root=False)
            return content, *[self.of(list(getattr(thing, name).values())) for name in _HOOKS]
        if isinstance(thing, dist.ProcessGroup):
            return dist.ProcessGroup, self._position(thing), thing.size()
        if isinstance(thing, partial):
            return self.of((thing.func, thing.args, thing.keywords))
        if isinstance(thing, MethodType):
            return self.of((thing.__func__, thing.__self__))
        if isinstance(thing, FunctionType):
            closure = thing.__closure__ or ()  # reading an unbound cell raises, so such cells are skipped by their repr
            cells = [cell.cell_contents for cell in closure if not repr(cell).endswith("empty>")]
            return thing.__code__, self.of((cells, thing.__defaults__, thing.__kwdefaults__))
        if isinstance(thing, torch.Tensor) or type(thing).__module__.startswith("torch.distributed"):
            raise NotRepeatable(f"it refers to a {type(thing).__name__}")
        if hasattr(thing, "__dict__") and not hasattr(type(thing), "__slots__"):
            return cast(Hashable, (type(thing), self.of(vars(thing))))
        return _Same(thing)

    def _describe_module(self, module: nn.Module, is_root: bool) -> Hashable:
        """Describe a module's class and attributes. The root is the module of `of_forward`, whose hooks do not run."""
        left_out = {POSITION, "forward"} if is_root else {POSITION}
        names = sorted(vars(module).keys() - _MODULE_BOOKKEEPING - left_out)
        kind: Any = type(module)
        if is_root and is_sharded(module):  # FSDP gives it a subclass and state, which only FSDP's hooks use
            kind = kind.__bases__[-1]  # the class that it had before
            names = [name for name in names if not name.startswith("__composable")]
        children = list(module._modules.values())  # the names of a Sequential's children are their positions
        attributes = vars(module) | {"_modules": children}
        return kind, *names, self.of([attributes[name] for name in names])


class _Same:
    """An object that equals only itself."""

    def __init__(self, thing: object) -> None:
        self.thing = thing

    def __hash__(self) -> int:
        return id(self.thing)

    def __eq__(self, other: object) -> bool:
        return isinstance(other, _Same) and other.thing is self.thing


def is_sharded(module: nn.Module) -> bool:
    """Return whether `fully_shard` has been applied to a module."""
    return any(kind.__name__ == "FSDPModule" for kind in type(module).__mro__)  # importing it takes a second


def positions(module: nn.Module) -> tuple:
    """Return the values of `POSITION` in a module, which signatures leave out."""
    return tuple(vars(inner)[POSITION] for inner in module.modules() if POSITION in vars(inner))


@contextmanager
def positions_read(module: nn.Module) -> Iterator[list[nn.Module]]:
    """Yield a list, which collects the submodules whose `POSITION` is read until the context ends."""
    readers: list[nn.Module] = []

    def read(reader: nn.Module) -> Any:
        readers.append(reader)
        return vars(reader)[POSITION]

    # A property of the class takes precedence over the instances' attribute, so it sees every read.
    spy = property(fget=read, fset=lambda owner, value: vars(owner).update({POSITION: value}))
    with ExitStack() as stack:
        for kind in {type(inner) for inner in module.modules() if POSITION in vars(inner)}:
            if POSITION in vars(kind):  # the class has the attribute itself, so assume that it is read
                readers.append(module)
            else:
                stack.enter_context(patch(kind, POSITION, spy, may_be_missing=True))  # only instances have it
        yield readers
