"""`flex_attention` as the one fused kernel that `torch.compile` makes of it, with torch's own formula for its values.

Torch calls a higher-order operator, whose arguments are functions. Here it calls two plain operators, which look these
functions up in `_calls`. `sums` is the log-sum-exp of each query's scores. `blocks` is [counts, indices] of the partly
masked blocks in each row of a `BlockMask`, perhaps followed by [counts, indices] of the full (unmasked) ones.
"""

import weakref
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from typing import Any

import torch
from torch import Tensor
from torch.nn.attention import flex_attention as torchs
from torch.overrides import TorchFunctionMode

from harness.environment import torch_private
from harness.environment.patching import patch
from harness.environment.torch_private import tree_leaves, tree_map_only

_SCORES = 2**23  # the most scores that are computed at one time
_INPUTS = "Tensor query, Tensor key, Tensor value, Tensor[] captured, Tensor[] blocks, int call"
_library = torch.library.Library("twinclock", "FRAGMENT")
_library.define(f"flex_attention({_INPUTS}) -> (Tensor, Tensor, Tensor)")
_library.define(f"flex_attention_backward({_INPUTS}, Tensor grad, Tensor grad_sums) -> Tensor[]")
FORWARD = torch.ops.twinclock.flex_attention.default
BACKWARD = torch.ops.twinclock.flex_attention_backward.default


@dataclass(frozen=True, eq=False)
class FlexCall:
    """The arguments of one call that are no tensors.

    Args:
        block_size: the numbers of queries and of keys in a block.
        captured: the tensors that `score_mod` takes from outside, such as a learnt bias, and that need gradients.
    """

    score_mod: Callable
    mask_mod: Callable
    block_size: tuple[int, int]
    scale: float
    captured: Sequence[Tensor]


_calls = weakref.WeakValueDictionary[int, FlexCall]()  # by id, which the operators take as their argument `call`


def install() -> None:
    """Let torch's `flex_attention` call the operators of this module, permanently, and without its compiler."""
    # `torchs` is torch's module. It may lack these private names as long as the script does not use flex_attention.
    patch(torchs, "flex_attention_hop", flex_attention, may_be_missing=True)
    patch(torchs, "_FLEX_ATTENTION_DISABLE_COMPILE_DEBUG", True, may_be_missing=True)


def flex_attention(
    query: Tensor, key: Tensor, value: Tensor, score_mod: Callable, block_mask: tuple, scale: float,
    kernel_options: dict[str, object],
) -> tuple[Tensor, Tensor, Tensor]:  # fmt: skip
    """Return the output, and the log-sum-exp and the maximum of each query's scores in base 2, as torch's operator."""
    torch_private.require("flex_attention in a simulated script")
    if torch.is_autocast_enabled(device_type := query.device.type):
        query, key, value = (tensor.to(torch.get_autocast_dtype(device_type)) for tensor in (query, key, value))
    captured = _call_in_thread(_find_captured, score_mod, query.device) if torch.is_grad_enabled() else []
    call = FlexCall(score_mod, mask_mod=block_mask[-1], block_size=block_mask[-3:-1], scale=scale, captured=captured)
    _calls[id(call)] = call
    blocks = [tensor for tensor in block_mask[2:6] if tensor is not None]  # `block_mask` is `BlockMask.as_tuple()`
    return _FlexAttention.apply(call, blocks, query, key, value, *captured)


def density(key: Tensor, blocks: Sequence[Tensor], call: int) -> float:
    """Return the fraction of the scores that a call computes: it skips blocks that are masked as a whole."""
    width = _calls[call].block_size[1]
    columns = (key.size(2) + width - 1) // width
    computed_blocks_per_row = _call_in_thread(lambda: sum(counts.float().mean().item() for counts in blocks[::2]))
    return min(1.0, computed_blocks_per_row / columns)


class _FlexAttention(torch.autograd.Function):
    @staticmethod
    def forward(
        ctx: Any, call: FlexCall, blocks: Sequence[Tensor], query: Tensor, key: Tensor, value: Tensor, *captured: Tensor
    ) -> tuple[Tensor, Tensor, Tensor]:
        output, sums, largest = FORWARD(query, key, value, captured, blocks, id(call))
        ctx.call = call
        ctx.blocks = blocks
        ctx.save_for_backward(output, sums, query, key, value, *captured)  # a real kernel keeps its results too
        ctx.mark_non_differentiable(largest)
        return output, sums, largest

    @staticmethod
    def backward(ctx: Any, grad: Tensor, grad_sums: Tensor, _: Tensor) -> tuple[Tensor | None, ...]:
        _, _, query, key, value, *captured = ctx.saved_tensors
        return None, None, *BACKWARD(query, key, value, captured, ctx.blocks, id(ctx.call), grad, grad_sums)


class _Swapped(TorchFunctionMode):
    """A mode for `score_mod`: it finds the captured tensors, and can replace them by others that collect gradients."""

    def __init__(self, swaps: dict[int, Tensor]) -> None:
        self.found: dict[int, Tensor] = {}  # the captured tensors, by id
        self._swaps = swaps  # the substitutes, by the id of the original
        self._made = dict[int, Any]()  # results of calls in this mode, which do not count as captured

    def __torch_function__(
        self, func: Callable, types: Sequence[type], args: tuple = (), kwargs: dict[str, object] | None = None
    ) -> object:
        args, kwargs = tree_map_only(Tensor, self._swap, (args, kwargs or {}))
        results = func(*args, **kwargs)
        self._made |= {id(leaf): leaf for leaf in tree_leaves(results)}
        return results

    def _swap(self, tensor: Tensor) -> Tensor:
        if tensor.requires_grad and id(tensor) not in self._made:
            self.found[id(tensor)] = tensor
        return self._swaps.get(id(tensor), tensor)


def _find_captured(score_mod: Callable, device: torch.device) -> list[Tensor]:
    """Call `score_mod` once with zeros, and return the outside tensors that it uses and that need gradients."""
    score = torch.zeros((), device=device)
    index = torch.zeros((), dtype=torch.int32, device=device)
    with _Swapped({}) as mode:
        score_mod(score, index, index, index, index)
    return list(mode.found.values())


def _call_in_thread(function: Callable, *arguments: Any) -> Any:
    """Call a function in a new thread, outside this one's kernel and modes: autograd and vmap work, at no cost."""

    def call() -> Any:
        with torch.autograd.set_multithreading_enabled(False):
            return function(*arguments)

    with ThreadPoolExecutor(1) as thread:
        return thread.submit(call).result()


def _mark_listed_blocks(counts: Tensor, indices: Tensor, columns: int) -> Tensor:
    """Return whether each block is in its row's list, with the shape (batch, heads, rows, columns)."""
    is_used = torch.arange(indices.size(-1), device=counts.device) < counts[..., None]
    listed = is_used.new_zeros(*counts.shape, columns + 1)  # unused indices go to the extra column
    return listed.scatter_(-1, torch.where(is_used, indices.long(), columns), True)[..., :columns]


def _compute_parts(
    query: Tensor, key: Tensor, value: Tensor, captured: Sequence[Tensor], blocks: Sequence[Tensor], call: FlexCall
) -> Iterator[tuple[tuple, tuple[Tensor, ...]]]:
    """Yield the index of each chunk of a sample's queries, with their output, log-sum-exp and largest score."""
    height, width = call.block_size
    num_keys = key.size(2)
    columns = (num_keys + width - 1) // width
    listed = [_mark_listed_blocks(blocks[at], blocks[at + 1], columns) for at in range(0, len(blocks), 2)]
    partial, *full = (mask.expand(*query.shape[:2], -1, -1) for mask in listed)  # `full` has one mask, or none
    swaps = {id(old): new for old, new in zip(call.captured, captured, strict=True)}
    step = max(1, _SCORES // (query.size(1) * num_keys))  # the number of queries in a chunk

    def compute_part(sample: int, begin: int) -> tuple[tuple, tuple[Tensor, ...]]:  # `begin` is the first query
        def score_mod(score: Tensor, b: Tensor, h: Tensor, q: Tensor, k: Tensor) -> Tensor:
            with _Swapped(swaps):
                return call.score_mod(score, b + sample, h, q + begin, k)  # torch counts `b` and `q` within the chunk

        def mask_mod(b: Tensor, h: Tensor, q: Tensor, k: Tensor) -> Tensor:
            block = b + sample, h, (q + begin) // height, k // width
            visible = partial[block] & call.mask_mod(b + sample, h, q + begin, k)
            return visible | full[0][block] if full else visible

        index = (slice(sample, sample + 1), slice(None), slice(begin, begin + step))
        key_sample = min(sample, len(key) - 1)  # if the keys have a batch size of 1, all samples share them
        tensors = query[index], key[key_sample, None], value[key_sample, None]
        block_mask = (mask_mod,)  # torch's formula reads only the last entry of this tuple
        return index, torch_private.math_attention(*tensors, score_mod, block_mask, call.scale, {})

    return (compute_part(sample, begin) for sample in range(len(query)) for begin in range(0, query.size(2), step))


def _allocate_results(query: Tensor, key: Tensor, value: Tensor, *rest: object) -> tuple[Tensor, Tensor, Tensor]:
    has_query_shape = query.size(3) == value.size(3)
    output = torch.empty_like(query) if has_query_shape else query.new_empty(*query.shape[:3], value.size(3))
    sums = query.new_empty(query.shape[:3], dtype=torch.promote_types(query.dtype, torch.float32))
    return output, sums, torch.empty_like(sums)


def _forward(
    query: Tensor, key: Tensor, value: Tensor, captured: Sequence[Tensor], blocks: Sequence[Tensor], call: int
) -> tuple[Tensor, Tensor, Tensor]:
    results = _allocate_results(query, key, value)
    with torch.no_grad():
        for index, parts in _compute_parts(query, key, value, captured, blocks, _calls[call]):
            for whole, part in zip(results, parts, strict=True):
                whole[index] = part
    return results


def _allocate_grads(
    query: Tensor, key: Tensor, value: Tensor, captured: Sequence[Tensor], *rest: object
) -> list[Tensor]:
    return [torch.zeros_like(tensor) for tensor in (query, key, value, *captured)]


def _backward(
    query: Tensor, key: Tensor, value: Tensor, captured: Sequence[Tensor], blocks: Sequence[Tensor], call: int,
    grad: Tensor, grad_sums: Tensor,
) -> list[Tensor]:  # fmt: skip
    """Return the gradients of query, key, value and `captured`: recompute each chunk, and let autograd go back."""
    wide = torch.promote_types(query.dtype, torch.float32)  # the chunks' gradients are added up in at least float32
    leaves = [tensor.detach().to(wide).requires_grad_() for tensor in (query, key, value)]
    leaves += [tensor.detach().requires_grad_() for tensor in captured]
    for index, (output, sums, _) in _compute_parts(leaves[0], leaves[1], leaves[2], leaves[3:], blocks, _calls[call]):
        torch.autograd.backward((output, sums), (grad[index].to(wide), grad_sums[index]), inputs=leaves)
    grads = _allocate_grads(query, key, value, captured)
    for input_grad, leaf in zip(grads, leaves, strict=True):
        if leaf.grad is not None:
            input_grad.copy_(leaf.grad)
    return grads


KERNELS: dict[str, Callable[..., Any]] = {
    "flex_attention": lambda *arguments: _call_in_thread(_forward, *arguments),
    "flex_attention_backward": lambda *arguments: _call_in_thread(_backward, *arguments),
}
for _name, _shapes in (("flex_attention", _allocate_results), ("flex_attention_backward", _allocate_grads)):
    _library.impl(_name, KERNELS[_name], "CPU")
    _library.impl(_name, _shapes, "Meta")
