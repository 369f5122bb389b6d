"""Operators with fewer kernels on CUDA than on the CPU that simulates it: RMSNorm, dropout, attention and `one_hot`.

Torch takes them apart before a dispatch mode sees them, so they are replaced at autograd's dispatch key, for threads
of simulated GPUs. Fake tensors call the one operator, and save for the backward pass what CUDA saves. Tensors with
values compute as on any CPU, to the last bit, and are charged for the one operator.
"""

import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from typing import Any, Protocol

import torch
from torch import Tensor, nn

from harness.environment.torch_private import FakeTensor, _disable_current_modes, require

Call = tuple[Any, tuple, Any]  # an operator, its inputs and its output; it is priced and never run
_aten = torch.ops.aten
_NORM = _aten.rms_norm.default
_DROPOUT = _aten.dropout.default
_ATTENTION = _aten.scaled_dot_product_attention.default
_ONE_HOT = _aten.one_hot.default


class Charging(Protocol):
    """The meter of a simulated GPU."""

    fuses_attention: bool
    is_fusing: bool

    def predicts(self, tensor: Tensor) -> bool:
        """Return whether a tensor belongs to a prediction, and so needs neither values nor the CPU's operators."""

    def charged_as(self, run: Callable[[], Tensor], inputs: Sequence[Any], forward: Call, backward: Call) -> Tensor:
        """Return `run()`, and charge two calls in place of its operators and of their backward pass."""


class _Replacements:
    """The replacements, which are registered while any thread has a meter."""

    def __init__(self) -> None:
        self.thread = threading.local()  # its attribute `meter` is the meter of the calling thread
        self._lock = threading.Lock()
        self._users = 0  # the blocks of `charge_to` that are open, in all threads
        self._library: Any = None

    @contextmanager
    def charge_to(self, meter: Charging) -> Iterator[None]:
        """Replace the operators of the calling thread in a block."""
        require("a simulated GPU")  # raises if this version of torch lacks what the feature needs
        before = getattr(self.thread, "meter", None)
        self.thread.meter = meter
        with self._lock:
            self._users += 1
            if self._library is None:
                self._library = torch.library.Library("aten", "IMPL")
                runs: dict[Any, Callable] = {_NORM: _run_rms_norm, _DROPOUT: _run_dropout, _ATTENTION: _run_attention}
                runs[_ONE_HOT] = _run_one_hot
                for operator, on_gpu in runs.items():
                    self._library.impl(operator, partial(self._call, operator, on_gpu), "AutogradCPU")
        try:
            yield
        finally:
            self.thread.meter = before
            with self._lock:
                self._users -= 1
                if not self._users:
                    self._library._destroy()
                    self._library = None

    def _call(self, operator: Any, on_gpu: Callable[..., Tensor | None], *args: Any, **kwargs: Any) -> Tensor:
        """Run an operator by `on_gpu`, a `_run_...` function below. If that returns None, run it as on any CPU."""
        meter = getattr(self.thread, "meter", None)
        on_cpu = partial(run_decomposed, operator, args, kwargs)
        is_plain = meter is not None and type(args[0]) in (Tensor, nn.Parameter, FakeTensor) and args[0].numel() > 0
        output = on_gpu(meter, on_cpu, *args, **kwargs) if is_plain else None
        return on_cpu() if output is None else output


REPLACEMENTS = _Replacements()


def run_decomposed(operator: Any, args: tuple, kwargs: dict[str, Any]) -> Any:
    """Run a composite operator as the parts into which torch takes it, bypassing any replacement of it."""
    return operator._op_dk(torch.DispatchKey.CompositeImplicitAutograd, *args, **kwargs)


def _run_rms_norm(
    meter: Charging, on_cpu: Callable, x: Tensor, shape: list[int], weight: Tensor | None = None, eps: Any = None
) -> Tensor | None:
    """Charge RMSNorm as LayerNorm, whose CUDA kernel it shares."""
    if weight is not None and weight.dtype != x.dtype:
        return None  # with mixed dtypes CUDA has no single kernel either
    if meter.predicts(x):
        return torch.native_layer_norm(x, shape, weight, bias=None, eps=eps or 0.0)[0]
    if meter.is_fusing:
        return None  # the meter fuses the CPU's separate operators into one kernel anyway
    y = _make_meta_tensor(x.shape, x.dtype)  # stands for the output and for its gradient
    forward: Call = _aten.native_layer_norm.default, (x, weight), y
    backward: Call = _aten.native_layer_norm_backward.default, (y, x, weight), (x, weight)
    return meter.charged_as(on_cpu, (x, weight), forward, backward)


def _run_dropout(meter: Charging, on_cpu: Callable, x: Tensor, p: float, train: bool) -> Tensor | None:
    if not (train and 0 < p < 1):
        return None
    if meter.predicts(x):
        return torch.native_dropout(x, p, train)[0]
    y_and_mask = _make_meta_tensor(x.shape, x.dtype), _make_meta_tensor(x.shape, torch.bool)
    forward: Call = _aten.native_dropout.default, (x,), y_and_mask
    backward: Call = _aten.native_dropout_backward.default, y_and_mask, x
    return meter.charged_as(on_cpu, (x,), forward, backward)


def _run_one_hot(meter: Charging, on_cpu: Callable, labels: Tensor, num_classes: int = -1) -> Tensor | None:
    """Run `one_hot` without reading the range of the labels, for which a GPU's host does not wait."""
    if num_classes == -1 or labels.dtype != torch.int64 or isinstance(labels, FakeTensor):
        return None
    return labels.new_zeros(*labels.shape, num_classes).scatter_(-1, labels.unsqueeze(-1), 1)


def _run_attention(
    meter: Charging,
    on_cpu: Callable,
    query: Tensor,
    key: Tensor,
    value: Tensor,
    mask: Tensor | None = None,
    p: float = 0.0,
    is_causal: bool = False,
    *,
    scale: float | None = None,
    enable_gqa: bool = False,
) -> Tensor | None:
    """Run or charge attention as one kernel, given (batch, heads, positions, size) tensors and dropout `p`."""
    is_usual = query.dim() == key.dim() == value.dim() == 4 and (enable_gqa or query.size(1) == key.size(1))
    has_unusual_mask = mask is not None and (mask.requires_grad or is_causal)
    if not is_usual or has_unusual_mask:
        return None
    if not meter.fuses_attention:
        return _compute_unfused_attention(query, key, value, mask, p, is_causal, scale)
    fused = _aten._scaled_dot_product_cudnn_attention.default
    if meter.predicts(query):
        if mask is not None and mask.dtype == torch.bool:  # the kernel takes a mask as a bias of the scores
            mask = torch.where(mask, 0.0, query.new_full((), -torch.inf))
        return fused(query, key, value, mask, compute_log_sumexp=True, dropout_p=p, is_causal=is_causal, scale=scale)[0]
    if p == 0 and query.size(-1) == value.size(-1) and query.stride(-1) == key.stride(-1) == value.stride(-1) == 1:
        return None  # under these conditions the CPU has one operator for attention too, which the meter charges
    qkv = query, key, value
    y = _make_meta_tensor((*query.shape[:-1], value.size(-1)), query.dtype)  # stands for the output and its gradient
    forward: Call = fused, (*qkv, mask, True, p, is_causal), y  # the arguments of the call above
    fused_backward = _aten._scaled_dot_product_flash_attention_for_cpu_backward.default
    backward: Call = fused_backward, (y, *qkv, y, mask, p, is_causal), qkv  # `mask` has the place of the log-sum-exp
    return meter.charged_as(on_cpu, qkv, forward, backward)


def _make_meta_tensor(shape: Sequence[int], dtype: torch.dtype) -> Tensor:
    """Return a tensor without memory that stands for a result in its price."""
    with _disable_current_modes():
        return torch.empty(shape, dtype=dtype, device="meta")


def _compute_unfused_attention(
    query: Tensor, key: Tensor, value: Tensor, mask: Tensor | None, p: float, is_causal: bool, scale: float | None
) -> Tensor:
    """Return attention by its formula in the dtype of its inputs, as Megatron-LM does without flash attention."""
    if (groups := query.size(1) // key.size(1)) > 1:
        key = key.repeat_interleave(groups, 1)
        value = value.repeat_interleave(groups, 1)
    scores = (query * (query.size(-1) ** -0.5 if scale is None else scale)) @ key.mT
    if is_causal:
        mask = torch.ones(scores.shape[-2:], dtype=torch.bool, device=query.device).tril()
    if mask is not None:
        scores = torch.where(mask, scores, -torch.inf) if mask.dtype == torch.bool else scores + mask
    weights = scores.softmax(-1) if mask is None or is_causal else _aten._safe_softmax(scores, -1)
    return torch.dropout(weights, p, True) @ value
