"""Selective activation checkpointing, which recomputes only a part of a block, in any model's code.

selective   keeps the results of fused attention and of every second matmul, and recomputes all else, as torchtitan
            does (Liang et al., arXiv:2410.06511, section 2.2.1)
attention   recomputes only `scaled_dot_product_attention`, as Megatron-LM does (Korthikanti et al.,
            arXiv:2205.05198, section 5). A fused kernel for attention leaves it little to save.
"""

from collections import deque
from collections.abc import Callable
from typing import Any

import torch
from torch.nn import functional
from torch.overrides import TorchFunctionMode
from torch.utils.checkpoint import checkpoint

from algorithms.parts.float8.scaled_mm import SCALED_MM
from harness.environment.dispatch_mode import AroundCompiledCode, DispatchMode
from harness.environment.torch_private import tree_map_only

_MATMULS = torch.ops.aten.mm.default, torch.ops.aten.addmm.default, SCALED_MM
_COMPILED_MATMULS = torch.ops.aten.mm.out, torch.ops.aten.addmm.out  # compiled code names the buffer of the result
_ATTENTION = functional.scaled_dot_product_attention, functional.multi_head_attention_forward


def selective_contexts(is_compiled: bool = False) -> tuple[DispatchMode, DispatchMode]:
    """Return the contexts of a checkpointed forward pass and of its recomputation, as torch's `context_fn` does."""
    outputs: deque[Any] = deque()
    context = _SelectingCompiled if is_compiled else _Selecting
    return context(outputs, reuses=False), context(outputs, reuses=True)


class _Selecting(DispatchMode):
    """Saves the outputs of some operators in the forward pass, and reuses them in the recomputation.

    Torch's own contexts do not notice when a collective, or an operator on a reshaped result, writes to a saved tensor.
    This context saves a copy of a matmul's result.
    """

    copies_attention = False  # whether the outputs of attention are saved as copies too

    def __init__(self, outputs: deque[Any], reuses: bool) -> None:
        super().__init__()
        self._kept = outputs  # the queue that the forward pass fills, and the recomputation empties
        self._reuses = reuses  # True in the recomputation, and False in the forward pass
        self._matmuls = 0

    def __torch_dispatch__(self, func: Any, types: Any, args: tuple = (), kwargs: dict | None = None) -> Any:
        kwargs = kwargs or {}
        is_matmul = func in _MATMULS or func in _COMPILED_MATMULS
        if is_matmul:
            self._matmuls += 1
            is_saved = self._matmuls % 2 == 1  # the first matmul, the third, and so on
        else:
            is_saved = func.__name__.startswith("_scaled_dot_product")  # fused attention
        if not is_saved:
            return func(*args, **kwargs)
        # A second backward pass, as in a zero-bubble schedule, finds the queue empty, and so computes the output again.
        if self._reuses and self._kept:
            return kwargs["out"].copy_(self._kept.popleft()) if "out" in kwargs else self._kept.popleft()
        output = func(*args, **kwargs)
        if not self._reuses:
            keep = torch.Tensor.clone if is_matmul or self.copies_attention else torch.Tensor.detach
            self._kept.append(tree_map_only(torch.Tensor, keep, output))
        return output

    def __exit__(self, *error: Any) -> None:
        if self._reuses:
            self._kept.clear()  # torch ends a recomputation once it has what it needs, which may leave outputs unused
        super().__exit__(*error)


class _SelectingCompiled(AroundCompiledCode, _Selecting):
    """Saves and reuses the outputs of a compiled block's matmuls and attention, which are all that it sees."""

    copies_attention = True  # compiled code reuses buffers
    __torch_dispatch__ = _Selecting.__torch_dispatch__  # torch hides only a class's own method from its compiler


def recomputing_attention(forward: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    """Call a block's `forward`, with each call of attention checkpointed."""
    with _CheckpointedAttention():
        return forward(*args, **kwargs)


class _CheckpointedAttention(TorchFunctionMode):
    def __torch_function__(self, func: Any, types: Any, args: tuple = (), kwargs: dict | None = None) -> Any:
        if func in _ATTENTION:
            return checkpoint(func, *args, use_reentrant=False, **(kwargs or {}))
        return func(*args, **(kwargs or {}))
