"""The history of a storage, from which any range of its bytes can be computed.

Writes that are overwritten later are not replayed. If all remaining writes are `Fill`s, such as random draws, constants
and copies, only the range is computed. If one of them is a `DeferredCall` of any other operator, the whole storage
is computed.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from math import prod
from typing import Any

import torch

from harness.environment.torch_private import tree_leaves, tree_map_only

_ALIGNMENT = 16  # the bytes of the largest dtype; ranges are rounded to this, so that they cut no element
_RECENT = 6  # how many results are cached, so that a loop that reads each several times takes linear time

Recent = dict[tuple["Memory", int], torch.Tensor]  # whole storages by (memory, version), newest last


@dataclass(eq=False)
class Memory:
    """The writes to a storage, in order.

    Args:
        depth: the length of the chain of operators that produced the storage, not counting pointwise ones.
        is_of_file: whether the storage is mapped from a file, which its first write reads.
    """

    nbytes: int
    depth: int = 0
    is_of_file: bool = False
    writes: list[Fill | DeferredCall] = field(default_factory=list)

    def whole(self) -> View:
        """Return a view of all bytes of the storage after its writes so far."""
        return View(self, len(self.writes), torch.uint8, (self.nbytes,), (1,), 0)

    def computed(self, version: int, span: range, recent: Recent) -> torch.Tensor:
        """Return a range of the storage's bytes after `version` writes. Whole storages are cached in `recent`."""
        if (whole := recent.pop((self, version), None)) is None:
            writes = self._list_needed_writes(version, span)
            if all(isinstance(write, Fill) for write in writes):
                return _replay_writes(writes, span, recent)
            whole = _replay_writes(self._list_needed_writes(version, range(self.nbytes)), range(self.nbytes), recent)
        recent[self, version] = whole
        for key in list(recent)[:-_RECENT]:
            del recent[key]
        return whole[span.start : span.stop]

    def _list_needed_writes(self, version: int, span: range) -> list[Fill | DeferredCall]:
        """Return the writes that touch a range of bytes, beginning with the last write that overwrites all of it."""
        needed = []
        for write in reversed(self.writes[:version]):
            written = write.target.span
            if written.start < span.stop and span.start < written.stop:
                needed.append(write)
                if write.overwrites and written.start <= span.start and span.stop <= written.stop:
                    break
        return needed[::-1]


@dataclass(frozen=True)
class View:
    """A tensor in a `Memory`, as it was after the first `version` writes."""

    memory: Memory
    version: int
    dtype: torch.dtype
    shape: tuple[int, ...]
    stride: tuple[int, ...]
    offset: int

    @classmethod
    def of(cls, tensor: torch.Tensor, memory: Memory) -> View:
        """Return the view that describes a tensor after its memory's writes so far."""
        place = tuple(tensor.shape), tensor.stride(), int(tensor.storage_offset())
        return cls(memory, len(memory.writes), tensor.dtype, *place)

    @property
    def span(self) -> range:
        """The byte range from the view's first element to its last."""
        reach = 1 + sum((size - 1) * step for size, step in zip(self.shape, self.stride, strict=True))
        size = self.dtype.itemsize
        return range(self.offset * size, (self.offset + (reach if all(self.shape) else 0)) * size)

    def box(self, offsets: Sequence[int], shape: Sequence[int]) -> View:
        """Return the sub-view of this shape that starts at these offsets."""
        first = self.offset + sum(at * step for at, step in zip(offsets, self.stride, strict=True))
        return replace(self, shape=tuple(shape), offset=first)

    def value(self, recent: Recent) -> torch.Tensor:
        """Compute the elements of the view."""
        start = self.span.start // _ALIGNMENT * _ALIGNMENT
        stop = (self.span.stop + _ALIGNMENT - 1) // _ALIGNMENT * _ALIGNMENT
        if not self.span:
            return torch.empty(self.shape, dtype=self.dtype)
        block = self.memory.computed(self.version, range(start, min(stop, self.memory.nbytes)), recent)
        return self.inside(block, start)

    def inside(self, block: torch.Tensor, start: int) -> torch.Tensor:
        """Return this view as a tensor over `block`, which holds the memory's bytes from `start` on."""
        view_bytes = block[self.span.start - start : self.span.stop - start]
        return view_bytes.view(self.dtype).as_strided(self.shape, self.stride)


@dataclass(frozen=True)
class Fill:
    """A write that can compute any part of its contiguous target.

    Args:
        fill_: fills a vector, given the flat index in the target at which the vector starts.
    """

    target: View
    fill_: Callable[[torch.Tensor, int], Any]
    overwrites = True

    def apply_(self, block: torch.Tensor, start: int, recent: Recent) -> None:
        """Apply the write to `block`, which holds the memory's bytes from `start` on."""
        written = self.target.span
        first = max(written.start, start)
        stop = min(written.stop, start + len(block))
        part = block[first - start : stop - start].view(self.target.dtype)
        self.fill_(part, (first - written.start) // part.itemsize)


@dataclass(frozen=True)
class DeferredCall:
    """A call of an operator, with views in place of its large tensors.

    Args:
        output: the index of the result that the target gets; None if the operator works in place on the target.
        state: the state of the operator's generator, if it draws random numbers.
        overwrites: whether the operator sets all bytes in the target's span without reading them.
    """

    target: View
    operator: Any
    args: tuple[Any, ...]
    kwargs: dict[str, Any]
    output: int | None
    state: torch.Tensor | None
    overwrites: bool = False

    def apply_(self, block: torch.Tensor, start: int, recent: Recent) -> None:
        """Apply the call to `block`, which must hold all bytes of the memory."""

        def make_tensor(view: View) -> torch.Tensor:
            is_read = view.memory is not self.target.memory or self.overwrites  # otherwise `block` has its values
            return view.value(recent) if is_read else view.inside(block, start)

        target = self.target.inside(block, start)
        in_place = self.output is None
        inputs = self.args[1:] if in_place else self.args
        args, kwargs = tree_map_only(torch.Tensor, torch.clone, (inputs, self.kwargs))  # the record must not change
        args, kwargs = tree_map_only(View, make_tensor, (args, kwargs))
        result = self._call_operator((target, *args) if in_place else args, kwargs)
        if self.output is not None:
            target.copy_(tree_leaves(result)[self.output])

    def _call_operator(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
        if self.state is None:
            return self.operator(*args, **kwargs)
        if any(argument.name == "generator" and argument.kwarg_only for argument in self.operator._schema.arguments):
            return self.operator(*args, **kwargs | {"generator": generator_in(self.state)})
        with torch.random.fork_rng(devices=[]):  # the operator has no keyword `generator`, so the global one is set
            torch.set_rng_state(self.state)
            return self.operator(*tree_map_only(torch.Generator, lambda _: torch.default_generator, args), **kwargs)


def generator_in(state: torch.Tensor) -> torch.Generator:
    """Return a new generator in this state."""
    return torch.Generator().set_state(state)


def copy_part_(source: View, part: torch.Tensor, first: int) -> None:
    """Fill `part` with the elements of a contiguous view, starting at index `first`."""
    flat = replace(source, shape=(prod(source.shape),), stride=(1,))
    part.copy_(flat.box([first], part.shape).value({}))


def _replay_writes(writes: Sequence[Fill | DeferredCall], span: range, recent: Recent) -> torch.Tensor:
    block = torch.empty(len(span), dtype=torch.uint8)
    for write in writes:
        write.apply_(block, span.start, recent)
    return block
