"""Problems whose minibatches have a native forward and backward pass (harness/kernels/minibatch.py).

`loss` uses the pass where it gives what `torch_loss` gives, up to rounding, and `torch_loss` everywhere else: on GPUs,
with fake tensors, autocast or another dtype, under `torch.compile`, for a model with hooks or frozen parameters, and in
a user's subclass. The pass is one node of autograd's graph, so DDP, FSDP and hooks on parameters work as usual.
"""

import threading
from abc import abstractmethod
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from typing import Any, NamedTuple, override

import torch
from torch import Tensor, nn
from torch.autograd.graph import increment_version

from harness.environment.torch_private import _has_any_global_hook
from harness.kernels.minibatch import are_passes_allowed
from harness.problems.base import Problem
from harness.problems.batch import Batch, Samples, rows_from_reader


@dataclass
class PassesTaken:
    """The ways in which a worker has called the native pass. Through autograd, every step takes longer."""

    through_autograd: bool = False
    directly: bool = False


class _ThreadPasses(threading.local):
    def __init__(self) -> None:
        self.passes = PassesTaken()


_thread = _ThreadPasses()


@contextmanager
def note_passes() -> Iterator[PassesTaken]:
    """Yield a record of the native passes that the calling thread takes in the block."""
    before = _thread.passes
    _thread.passes = PassesTaken()
    try:
        yield _thread.passes
    finally:
        _thread.passes = before


class NativePass(NamedTuple):
    """An operator of harness/kernels/minibatch.py, and the models for which it computes a problem's loss."""

    operator: Any
    model_class: type[nn.Module]
    shapes: list[tuple[int, ...]]  # of the model's parameters, in their order
    loss_code: int  # one of the constants of harness/kernels/sparse_linear.py, such as LOGISTIC
    l2: float


@dataclass(frozen=True)
class NativeLoss(Problem):
    """A problem with a native pass for minibatches."""

    @abstractmethod
    def torch_loss(self, model: nn.Module, samples: Samples) -> Tensor:
        """Return the loss of a batch, computed by torch's operators alone."""

    @abstractmethod
    def describe_pass(self) -> NativePass:
        """Return the native pass."""

    @abstractmethod
    def data_of_pass(self, rows: tuple[Tensor, ...] | None) -> Sequence[Tensor]:
        """Return the operator's `data` for the result of `gather`, or with None for the whole training set."""

    @override
    def loss(self, model: nn.Module, samples: Samples) -> Tensor:
        weights = self._list_native_weights(model, samples)
        if not weights:
            return self.torch_loss(model, samples)
        _thread.passes.through_autograd = True
        run = partial(self._run_pass, samples)
        return _FusedLoss.apply(run, partial(self.torch_loss, model, samples), *weights)

    def add_gradient_natively(self, model: nn.Module, samples: Samples) -> bool:
        """Do the work of `loss(model, samples).backward()` without autograd if possible, and return whether it was."""
        weights = self._list_native_weights(model, samples)
        gradients = [weight.grad for weight in weights if _takes_gradient_directly(weight)]
        if not weights or len(gradients) < len(weights):
            return False
        _thread.passes.directly = True
        self._run_pass(samples, weights, gradients)
        increment_version(gradients)  # type: ignore[arg-type]  # the pass has changed them behind torch's back
        return True

    def _run_pass(self, samples: Samples, weights: Sequence[Tensor], gradients: Sequence[Tensor | None]) -> Tensor:
        """Add the gradient of a batch's loss to `gradients`, and return the loss."""
        native = self.describe_pass()
        rows = samples.rows if isinstance(samples, Batch) else rows_from_reader(self, samples)
        indices = samples if rows is None else None  # without gathered rows, the pass indexes the whole training set
        with torch.no_grad():
            return native.operator(weights, gradients, self.data_of_pass(rows), indices, native.loss_code, native.l2)

    def _list_native_weights(self, model: nn.Module, samples: Samples) -> list[Tensor]:
        """Return the model's parameters if the native pass applies; else an empty list."""
        if torch.compiler.is_compiling() or not (torch.is_grad_enabled() and are_passes_allowed()):
            return []
        if self.runs_user_code or torch.is_autocast_enabled("cpu") or not _is_plain_batch(samples):
            return []
        native = self.describe_pass()
        if type(model) is not native.model_class or _is_call_changed(model):
            return []
        weights: list[Any] = list(model._parameters.values())
        dtype = getattr(torch, self.dtype)
        if not all(_is_plain_parameter(weight, dtype) for weight in weights):
            return []
        shapes = [weight.shape for weight in weights]
        return weights if shapes == native.shapes else []


class _FusedLoss(torch.autograd.Function):
    """Computes the gradients together with the loss, while the rows are in the cache, and scales them in `backward`."""

    @staticmethod
    def forward(ctx: Any, run: Callable[..., Tensor], by_torch: Callable[[], Tensor], *weights: Tensor) -> Tensor:
        gradients = [torch.zeros_like(weight) for weight in weights]
        loss = run(weights, gradients)
        ctx.save_for_backward(*gradients)
        ctx.by_torch = by_torch
        ctx.weights = weights
        return loss

    @staticmethod
    def backward(ctx: Any, *of_loss: Tensor) -> tuple[Tensor | None, ...]:  # `of_loss` is the loss's own gradient
        if torch.is_grad_enabled():  # `create_graph` asks for gradients that can be differentiated again
            return None, None, *torch.autograd.grad(ctx.by_torch(), ctx.weights, of_loss, create_graph=True)
        return None, None, *[gradient * of_loss[0] for gradient in ctx.saved_tensors]


def _is_plain_batch(samples: Samples) -> bool:
    """Return whether a batch is not empty, and consists of rows or of integer indices on the CPU."""
    if isinstance(samples, Batch):
        return len(samples) > 0 and all(type(row) is Tensor and row.is_cpu for row in samples.rows)
    if type(samples) is not Tensor or not samples.is_cpu:
        return False
    return samples.dtype in (torch.int32, torch.int64) and samples.dim() == 1 and samples.numel() > 0


def _is_plain_parameter(parameter: Tensor, dtype: torch.dtype) -> bool:
    if type(parameter) is not nn.Parameter:
        return False
    return parameter.is_cpu and parameter.requires_grad and parameter.dtype == dtype and parameter.is_contiguous()


def _is_call_changed(model: nn.Module) -> bool:
    """Return whether calling a model does more than its class's `forward`, which the native pass replaces."""
    has_hooks = model._forward_hooks or model._forward_pre_hooks or model._backward_hooks or model._backward_pre_hooks
    is_replaced = "forward" in vars(model) or model._compiled_call_impl is not None
    return bool(has_hooks or is_replaced or _has_any_global_hook())


def _takes_gradient_directly(parameter: Tensor) -> bool:
    """Return whether a parameter has a dense `grad` to add to, and no hook that autograd would have to call."""
    gradient = parameter.grad
    if type(gradient) is not Tensor or parameter._backward_hooks or parameter._post_accumulate_grad_hooks:
        return False
    return gradient.layout is torch.strided and gradient.dtype == parameter.dtype and gradient.is_contiguous()
