"""Prices successive elementwise operators and reductions as one kernel, in any model's code.

That is what `torch.compile` makes of norms, rotary embeddings, activations, losses and optimizers, and what
Megatron-LM's hand-written kernels do. Operators still run one by one, so that no value changes. They are collected
until something comes that cannot be fused: a matmul, attention, a collective, a random draw. The kernel then reads
each of its inputs once, and writes those of its results that are

    needed      by the operation that has ended the kernel, or
    kept        by the program or by autograd, except activations that can be recomputed from no more than their bytes.

An activation that is kept and not written takes no memory. It keeps its sources alive instead, and a later kernel reads
those. So a norm in float32 saves only its input for the backward pass, and a loss only its logits. The rule is a greedy
form of the minimum cut by which `torch.compile` chooses what to save (torch/_functorch/partitioners.py).

A compiler also knows which variables are never used again, though Python still holds them. So in a script's compiled
function other results that are as cheap to recompute are postponed: they are written if they outlive the function.
"""

import weakref
from collections.abc import Callable, Iterable, Mapping
from functools import cache
from typing import Any, NamedTuple

import torch

from hardware.simulated.costs.counts.operands import distinct_bytes, tensors, tensors_read, tensors_written
from hardware.simulated.torch_tools.operators import LIKE, NEW, OVERWRITE

_SLACK = 1.25  # sources may have this many times the bytes of a result: statistics of rows, tables of angles
# Operators that are fusible, although torch tags them neither as elementwise nor as reductions.
_ALSO = {"_to_copy", "cat", "stack", "copy_", "fill_", "zero_", "masked_fill_", "slice_backward", "select_backward"}
_ALSO |= {"_softmax", "_safe_softmax", "_log_softmax", "_softmax_backward_data", "_log_softmax_backward_data"}
_ALSO |= {"native_layer_norm", "native_layer_norm_backward", "_fused_rms_norm", "_fused_rms_norm_backward"}
_ALSO |= {"nll_loss_forward", "nll_loss_backward", "gather", "scatter_add", "scatter_add_", "constant_pad_nd"}
_ALSO |= {"zeros", "ones", "full", "tril", "triu", *LIKE, *NEW}
_NEVER = ("empty", "new_empty", "rand", "equal")  # beginnings of names; `equal` returns a value to the host

Place = tuple[int, int, int]  # storage, offset and bytes of a tensor


class KernelInput(NamedTuple):
    """A tensor in memory that a kernel reads."""

    storage: torch.UntypedStorage  # a strong reference, which keeps the storage alive
    nbytes: int


class FusedStorage:
    """A storage that fused operators have computed, and that is not in memory.

    Attributes:
        operands: the results of the open kernel that it is computed from.
        sources: the tensors in memory that it is computed from.
        is_activation: whether autograd has recorded the operator that computed it.
    """

    __slots__ = ("is_activation", "key", "nbytes", "operands", "sources", "storage")

    def __init__(self, storage: torch.UntypedStorage, gone: Callable[[int], None], is_activation: bool) -> None:
        self.is_activation = is_activation
        key = self.key = storage._cdata
        self.storage = weakref.ref(storage, lambda _: gone(key))
        self.nbytes = storage.nbytes()
        self.operands: list[FusedStorage] = []
        self.sources: dict[Place, KernelInput] = {}


@cache
def is_fusible(operator: Any) -> bool:
    """Return whether an operator can be part of a fused kernel."""
    name = operator.overloadpacket.__name__
    tags = operator.tags
    if name.startswith(_NEVER) or torch.Tag.nondeterministic_seeded in tags:
        return False
    return torch.Tag.pointwise in tags or torch.Tag.reduction in tags or name in _ALSO or name.startswith("_foreach_")


class Fusion:
    """The fused kernels of one thread. The open kernel is the one that is still collecting operators.

    Args:
        run: called with the bytes that a kernel reads and writes.
        stored: called with each storage that a kernel writes for the first time.

    Attributes:
        postpones: whether cheap results that are no activations stay unwritten until `finish`, unless needed.
    """

    def __init__(self, run: Callable[[int], None], stored: Callable[[torch.UntypedStorage], None]) -> None:
        self._run = run
        self._stored = stored
        self.postpones = False
        self._postponed = set[int]()  # keys of `_unwritten`
        self._unwritten: dict[int, FusedStorage] = {}  # by storage, while that is alive
        self._open: list[FusedStorage] = []  # results of the open kernel, in order
        self._updates: list[FusedStorage] = []  # the same for its writes in place to tensors in memory
        self._updated: dict[Place, int] = {}  # the bytes of those tensors

    def add(self, operator: Any, inputs: tuple, options: Mapping[str, Any], output: Any) -> None:
        """Add a call of a fusible operator to the open kernel."""
        name = operator.overloadpacket.__name__
        if not name.startswith("_foreach_"):
            written = tensors_written(operator, inputs, options, output).values()
            self._add(tensors_read(operator, name, inputs, options), written, tensors((*inputs, *options.values())))
            if torch.Tag.reduction in operator.tags and all(tensor.numel() == 1 for tensor in written):
                self.end(written)  # a kernel cannot use a sum over all of its own threads
            return
        for index, first in enumerate(inputs[0]):  # a foreach operator counts as one call for each tensor of its lists
            arguments = [argument[index] if isinstance(argument, list | tuple) else argument for argument in inputs]
            written = tensors([first if name.endswith("_") else output[index]]).values()
            self._add(tensors(arguments[1:] if name in OVERWRITE else arguments), written, tensors(arguments))

    def end(self, needed: Iterable[torch.Tensor] = ()) -> None:
        """Charge the open kernel, which also writes those of the needed tensors that are not in memory."""
        self._end(self._find_unwritten(needed), self.postpones)

    def finish(self, needed: Iterable[torch.Tensor] = ()) -> None:
        """Charge the open kernel as `end` does, and let it write all results that were postponed."""
        self._end(self._find_unwritten(needed) | self._postponed, postpones=False)

    def _find_unwritten(self, needed: Iterable[torch.Tensor]) -> set[int]:
        if not self._unwritten:
            return set()
        return {tensor.untyped_storage()._cdata for tensor in needed} & self._unwritten.keys()

    def _end(self, keys: set[int], postpones: bool) -> None:
        """Charge the open kernel. It writes the results with these keys, and those that are costly to recompute."""
        if not (keys or self._open or self._updates):
            return
        updates = self._updates
        open_results = set(self._open)
        results = [self._unwritten[key] for key in keys if self._unwritten[key] not in open_results] + self._open
        moved = dict(self._updated)  # the bytes that the kernel writes to each place
        # Each result that it writes is the one source of later results.
        written = dict[FusedStorage, dict[Place, KernelInput]]()
        self._open = []
        self._updates = []
        self._updated = {}
        read: dict[Place, KernelInput] = {}
        for result in (*results, *updates):
            # Trace the result back to tensors in memory. Then write it, or leave it to be recomputed from them.
            recomputed_from = dict(result.sources)
            for operand in result.operands:
                recomputed_from |= written.get(operand, operand.sources)
            result.operands = []
            result.sources = recomputed_from
            storage = result.storage() if self._unwritten.get(result.key) is result else None  # None: nothing to write
            may_recompute = result.is_activation or postpones
            is_cheap = may_recompute and _count_source_bytes(recomputed_from) <= _SLACK * result.nbytes
            if storage is not None and (result.key in keys or not is_cheap):
                place = result.key, 0, result.nbytes
                read |= recomputed_from
                written[result] = {place: KernelInput(storage, result.nbytes)}
                moved[place] = result.nbytes
                self._forget_storage(result.key)
                self._stored(storage)
            elif storage is not None and not result.is_activation:
                self._postponed.add(result.key)
        for update in updates:
            read |= update.sources
        for (place,) in written.values():
            read.pop(place, None)  # the kernel does not read a result that it has written, which is still in registers
        if moved:
            self._run(_count_source_bytes(read) + sum(moved.values()))

    def _add(
        self, read: Mapping[int, torch.Tensor], written: Iterable[torch.Tensor], arguments: Mapping[int, Any]
    ) -> None:
        """Record a `FusedStorage` for each tensor that a call writes. `arguments` has the call's tensors by id."""
        operands = []
        sources = {}
        for tensor in read.values():
            storage = tensor.untyped_storage()
            if (result := self._unwritten.get(storage._cdata)) is not None:
                operands.append(result)
            else:
                sources[_locate_tensor(tensor)] = KernelInput(storage, distinct_bytes(tensor))
        is_recorded = torch.is_grad_enabled() and any(tensor.requires_grad for tensor in read.values())
        for tensor in written:
            result = FusedStorage(tensor.untyped_storage(), self._forget_storage, is_recorded)
            result.operands = operands
            result.sources = sources
            if id(tensor) in arguments and result.key not in self._unwritten:  # a write in place to a tensor in memory
                self._updates.append(result)
                self._updated[_locate_tensor(tensor)] = tensor.nbytes
                continue
            if tensor.nbytes < result.nbytes and result.key in self._unwritten:  # the rest of it stays as it was
                result.operands = [*operands, self._unwritten[result.key]]
            self._unwritten[result.key] = result
            self._open.append(result)

    def _forget_storage(self, key: int) -> None:
        self._unwritten.pop(key, None)
        self._postponed.discard(key)


def _locate_tensor(tensor: torch.Tensor) -> Place:
    return tensor.untyped_storage()._cdata, int(tensor.storage_offset()) * tensor.itemsize, distinct_bytes(tensor)


def _count_source_bytes(sources: Mapping[Place, KernelInput]) -> int:
    """Return the bytes of tensors, of which several may be views of the same elements."""
    by_storage: dict[int, int] = {}
    for (key, _, _), source in sources.items():
        by_storage[key] = min(by_storage.get(key, 0) + source.nbytes, max(source.nbytes, source.storage.nbytes()))
    return sum(by_storage.values())
