"""Finds the sums and means of a loss in its autograd graph, so that training notices those that lack a weight.

Reading the graph's few scalar nodes takes microseconds and runs no operator, so every step can afford it. A reduction
without a weight is right if it is a mean over all samples, or if it does not depend on the samples. The dry runs have
tested those that they have seen. Any other one is judged by its place in the graph, which can prove no error.

The check cannot see into compiled code or an `autograd.Function`. It also misses a term whose size or divisor is a
multiple of the part's samples, and so any masked mean in a micro-batch of one sample.
"""

import math
import threading
from collections.abc import Collection, Iterable, Iterator
from contextlib import contextmanager
from typing import Any, NamedTuple, cast

import torch
from torch import nn

Size = tuple[str, float, bool]  # the kind of a reduction, its elements, and whether those are counted per sample

_MOST_NODES = 64  # a penalty with a term for each parameter may have many more scalar nodes
_MOST_STEPS_DOWN = 4  # the operations before a reduction among which a division by the samples is looked for
_KINDS = {"Mean": "mean", "Sum": "sum", "Nansum": "sum", "Dot": "sum"}
_KINDS_OF_LOSSES = {1: "mean", 2: "sum"}  # by torch's number for the argument `reduction`

_thread = threading.local()  # has `warnings` within `collect_warnings`


class Reduced(NamedTuple):
    """A node that reduces a tensor of some shape to a scalar, and the nodes that lead from the loss to it."""

    node: Any
    kind: str
    shape: tuple[int, ...]
    path: tuple[Any, ...]

    def list_sizes(self, samples: int) -> tuple[Size, Size]:
        """Return the reduction's size if it is the same for any batch, and its size if it grows with the batch."""
        elements = math.prod(self.shape)
        return (self.kind, elements, False), (self.kind, elements / samples, True)


def find_reductions(loss: torch.Tensor, weighted: Collection[Any] = ()) -> list[Reduced]:
    """Return the sums and means that a loss is made of, except those at or below the `weighted` nodes."""
    reductions = []
    pending: list[tuple[Any, tuple[Any, ...]]] = [(loss.grad_fn, ())] if loss.grad_fn else []
    for node, path in pending:  # a breadth-first search through the scalar nodes, during which `pending` grows
        if node in weighted:
            continue
        inputs = [(source, source._input_metadata[number]) for source, number in node.next_functions if source]
        inputs = [(source, metadata) for source, metadata in inputs if not metadata.is_nested_tensor]
        shape = tuple(inputs[0][1].shape) if inputs else ()
        kind = _KINDS_OF_LOSSES.get(getattr(node, "_saved_reduction", 0))  # the nodes of torch's losses have this
        if shape and not kind:
            kind = _KINDS.get(node.name().partition("Backward")[0])
        if kind:
            reductions.append(Reduced(node, kind, shape, path))
        elif len(pending) < _MOST_NODES:
            pending += [(source, (*path, node)) for source, metadata in inputs if math.prod(metadata.shape) == 1]
    return reductions


def collect_sizes(passes: Iterable[tuple[list[Reduced], int]]) -> frozenset[Size]:
    """Return the sizes that occur with several batch sizes. Each pass gives its reductions and its batch size."""
    batch_sizes: dict[Size, set[int]] = {}
    for reductions, samples in passes:
        for reduced in reductions:
            for size in reduced.list_sizes(samples):
                batch_sizes.setdefault(size, set()).add(samples)
    return frozenset(size for size, seen_with in batch_sizes.items() if len(seen_with) > 1)


def list_growing_sums(of_half: list[Reduced], of_whole: list[Reduced]) -> list[tuple[Reduced, Reduced]]:
    """Return the sums that have more elements in a batch than in its half, each as it is in both."""
    pairs = zip(of_half, of_whole, strict=False)
    return [(half, whole) for half, whole in pairs if half.kind == whole.kind == "sum" and half.shape != whole.shape]


def list_factors(reduced: Reduced) -> list[float | None]:
    """Return the numbers by which a reduction is multiplied or divided. Call it before the backward pass."""
    nodes = (*reduced.path, *_list_operations_before(reduced.node))
    return [_read_operand(node) for node in nodes if node.name().startswith(("MulBackward", "DivBackward"))]


def drop_gradients(loss: torch.Tensor) -> torch.Tensor:
    """Return a loss of 0 whose backward pass is that of `loss`, but gives only zeros, even where that divides by 0."""

    def clear(gradients: tuple[torch.Tensor | None, ...], _: Any) -> tuple[torch.Tensor | None, ...]:
        return tuple(gradient if gradient is None else gradient.nan_to_num(0, 0, 0) for gradient in gradients)

    for node in _collect_nodes(loss.grad_fn) if loss.grad_fn else ():
        if node.next_functions:  # the nodes of parameters outlast this pass
            node.register_hook(clear)
    return loss.nan_to_num() * 0


class ReductionWatch:
    """Judges the reductions of one worker's losses, until one seems to lack a weight.

    Args:
        tested: the sizes of the reductions that need no weight, as dry runs have shown.
    """

    def __init__(self, tested: Collection[Size]) -> None:
        self._harmless = set(tested)
        self._has_warned = False

    def check(self, reductions: list[Reduced], samples: int) -> None:
        """Give a warning to `collect_warnings` if a reduction of this many samples probably needs a weight."""
        for reduced in () if self._has_warned else reductions:
            constant, per_sample = reduced.list_sizes(samples)
            if constant in self._harmless or per_sample in self._harmless or _needs_no_weight(reduced, samples):
                continue
            if _is_penalty(reduced):
                self._harmless.add(constant)
                continue
            self._has_warned = True
            getattr(_thread, "warnings", []).append(_format_warning(reduced, samples))
            return


@contextmanager
def collect_warnings() -> Iterator[list[str]]:
    """Yield the list that gets the warnings about the losses that this thread computes in the block."""
    _thread.warnings = []
    try:
        yield _thread.warnings
    finally:
        del _thread.warnings


def _needs_no_weight(reduced: Reduced, samples: int) -> bool:
    """Return whether a reduction is empty, is multiplied by 0, or looks like a mean over all samples."""
    shape = reduced.shape
    if not math.prod(shape):
        return True
    is_over_samples = not shape or shape[0] % samples == 0 or shape[1:2] == (samples,)
    if reduced.kind == "mean" and is_over_samples:
        return True
    for node in (*reduced.path, *_list_operations_before(reduced.node)):
        name = node.name()
        if reduced.kind == "sum" and name.startswith("MeanBackward"):  # as in errors.mean(0).sum()
            return True
        number = _read_operand(node) if name.startswith(("MulBackward", "DivBackward")) else None
        if number is None:
            continue
        if math.isnan(number) or number == 0:
            return True
        is_by_samples = number % samples == 0 if name.startswith("Div") else math.isclose(number * samples, 1)
        if is_by_samples:
            return True
    return False


def _list_operations_before(node: Any) -> Iterator[Any]:
    """Yield the nodes that lead to a node, as far back as each has only one input with a gradient."""
    for _ in range(_MOST_STEPS_DOWN):
        sources = _list_sources(node)
        if len(sources) != 1:
            return
        node = sources[0]
        yield node


def _read_operand(node: Any) -> float | None:
    """Return the scalar by which a node multiplies or divides; None if it has none, and nan if reading it has a cost.

    Reading a GPU's tensor would wait for the device, and one under activation checkpointing would be computed again.
    """
    if not hasattr(type(node), "_saved_other"):  # a user's autograd function may have the name of one of torch's
        return None
    if node.next_functions[0][0] is None or len(_list_sources(node)) > 1:  # only the left operand may have a gradient
        return None
    if getattr(getattr(node, "_raw_saved_other", None), "unpack_hook", None) is not None:  # as under checkpointing
        return None if node._input_metadata[0].shape else math.nan
    operand = node._saved_other
    if not isinstance(operand, torch.Tensor):
        return abs(operand)
    if operand.dim():
        return None
    return abs(cast(float, operand.tolist())) if operand.is_cpu and type(operand) is torch.Tensor else math.nan


def _is_penalty(reduced: Reduced) -> bool:
    """Return whether the loss has other terms, with which a reduction has nothing but parameters in common."""
    if all(len(_list_sources(node)) == 1 for node in reduced.path):
        return False
    other_nodes = _collect_nodes(reduced.path[0], without=reduced.node)
    shared = _collect_nodes(reduced.node) & other_nodes
    return all(isinstance(getattr(node, "variable", None), nn.Parameter) for node in shared)


def _collect_nodes(root: Any, without: Any = None) -> set[Any]:
    nodes = {root}
    pending = [root]
    while pending:
        sources = set(_list_sources(pending.pop())) - nodes - {without}
        nodes |= sources
        pending += sources
    return nodes


def _list_sources(node: Any) -> list[Any]:
    return [source for source, _ in node.next_functions if source is not None]


def _format_warning(reduced: Reduced, samples: int) -> str:
    observation = f"the loss of {samples} samples had a {reduced.kind} over a tensor of shape {list(reduced.shape)}"
    effect = "which no dry run showed, so it probably got the wrong weight among workers and micro-batches"
    if reduced.kind == "sum":
        return f"{observation}, {effect}: compute that term in every batch, without an `if`"
    return f"{observation}, {effect}: write it as (errors * mask).sum() / mask.sum(), without an `if`"
