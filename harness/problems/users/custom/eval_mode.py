"""Tests whether the loss can be computed in eval mode, which a script that only trains has never tried.

A model with an auxiliary head returns two tensors in train mode, and one in eval mode. A loss that expects two then
fails, or unpacks the one tensor along its batch dimension, and so mistakes two samples for the two outputs.
"""

import warnings
from collections.abc import Callable, Mapping
from contextlib import nullcontext, suppress
from typing import Any, NamedTuple, override

import torch
from torch import nn
from torch.overrides import TorchFunctionMode

from harness.environment.torch_private import tree_leaves
from harness.errors import UserError
from harness.problems.base import Problem
from harness.problems.dry_runs import cached_on_problem, dry_run_model, first_samples
from harness.problems.named.targets import reported
from harness.problems.users.custom.first_batch import describe_shapes, has_broadcast
from harness.problems.users.custom.losses import use_eval_mode
from harness.problems.users.custom.own_loss import OWN
from harness.state.kept_attributes import KeptAttributes, list_owners

_FIX = "return the same outputs whether or not self.training is set, or let the loss take both forms"
_OWN_LOSS_FIX = (
    "return the loss in both modes; if a module has its losses only in train mode, as a detector of torchvision does, "
    "call it in `forward` as `self.detector.train()(images, targets)`"
)


class _LossObservation(NamedTuple):
    """The result of computing the loss of a batch.

    Args:
        form: a description of the shapes of the model's outputs; "" if they were not seen.
        unpacked_ndims: the `ndim` of each output that the loss has iterated over, or has indexed with a number.
    """

    form: str
    is_finite: bool
    unpacked_ndims: set[int]
    broadcasts: bool  # whether torch has warned that the outputs and the targets differ in shape
    error: Exception | None


class EvalMode(NamedTuple):
    """How a problem is evaluated.

    Args:
        loss_trains: whether the loss stays in train mode, since it has no finite value in eval mode before it trains.
        refusal: why the problem cannot be evaluated; "" if it can.
    """

    loss_trains: bool = False
    refusal: str = ""


@cached_on_problem
def try_eval_mode(problem: Problem) -> EvalMode:
    """Find out how a problem can be evaluated, by a dry run in train mode and one in eval mode."""
    if problem.is_fake:
        return EvalMode()
    fix = _OWN_LOSS_FIX if getattr(problem, "loss_", None) == OWN else ""
    _ = problem.loss_terms  # this cached property does dry runs of its own, which must not nest in the one below
    with suppress(torch.OutOfMemoryError), dry_run_model(problem, needs_values=True) as model:
        trained = _take_pass(problem, model)
        model.eval()
        with torch.no_grad(), use_eval_mode():
            evaluated = _take_pass(problem, model)
        if not evaluated.is_finite:  # the loss's own eval mode may be the cause, so leave the loss in train mode
            with torch.no_grad(), use_eval_mode(loss_trains=True):
                again = _take_pass(problem, model)
            if again.is_finite:
                return EvalMode(loss_trains=True, refusal=_explain_refusal(trained, again, fix))
        return EvalMode(refusal=_explain_refusal(trained, evaluated, fix))
    return EvalMode()  # the dry run ran out of memory, so nothing is known against evaluating


def _explain_refusal(trained: _LossObservation, evaluated: _LossObservation, fix: str) -> str:
    """Return why the pass in eval mode is wrong or has failed, given the pass in train mode; "" if it is sound."""
    if trained.error is not None:  # the mode is not the cause
        return ""
    if evaluated.form and evaluated.form != trained.form:
        # The loss misreads the outputs if it unpacks a tensor of another `ndim` than in training, or broadcasts.
        is_misread = evaluated.broadcasts or bool(evaluated.unpacked_ndims - trained.unpacked_ndims)
        if is_misread or evaluated.error is not None:
            forms = f"problem.model returns {trained.form} in train mode and {evaluated.form} in eval mode"
            return f"{forms}, so its loss cannot be evaluated: {fix or _FIX}"
    if evaluated.error is None:
        return ""
    try:  # raise the error again, only to get the message that `reported` makes of it
        with reported("the model or its loss fails in eval mode", fix or "let both work when self.training is false"):
            raise evaluated.error
    except UserError as error:
        return str(error)


def _take_pass(problem: Problem, model: nn.Module) -> _LossObservation:
    """Compute the loss of the first samples, and record what happens. The model's plain attributes are restored."""
    watcher = _OutputWatcher()
    is_scripted = isinstance(model, torch.jit.ScriptModule)  # such a module takes no hooks
    is_finite = False
    error = None
    with (
        KeptAttributes(list_owners(model, ""), tensors_too=False),
        warnings.catch_warnings(record=True, action="always") as warned,
    ):
        try:
            with watcher, nullcontext() if is_scripted else model.register_forward_hook(watcher.watch):
                is_finite = bool(problem.loss(model, first_samples(problem)).isfinite().all())
        except torch.OutOfMemoryError:
            raise
        except Exception as raised:  # the user's code may raise anything
            error = raised
    return _LossObservation(watcher.form, is_finite, watcher.unpacked_ndims, has_broadcast(warned), error)


class _OutputWatcher(TorchFunctionMode):
    """Notices if one of a model's outputs is unpacked or indexed as a tuple would be."""

    def __init__(self) -> None:
        super().__init__()
        self._outputs: list[Any] = []
        self.form = ""
        self.unpacked_ndims: set[int] = set()

    def watch(self, model: nn.Module, inputs: Any, outputs: Any) -> None:
        self._outputs = tree_leaves(outputs)
        self.form = describe_shapes(outputs) if torch.is_tensor(outputs) else f"({describe_shapes(outputs)})"
        if isinstance(outputs, Mapping):
            self.form += f" with the keys {list(outputs)}"

    @override
    def __torch_function__(self, func: Callable, types: Any, args: tuple = (), kwargs: dict | None = None) -> Any:
        name = getattr(func, "__name__", "")
        is_iterated = name == "unbind" and args[1:] == (0,)  # iterating over a tensor calls `unbind(0)`
        if is_iterated or (name == "__getitem__" and isinstance(args[1], int)):
            self.unpacked_ndims.update(output.ndim for output in self._outputs if output is args[0])
        return func(*args, **(kwargs or {}))
