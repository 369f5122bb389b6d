"""Builds the user's model and loss."""

import copy
import warnings
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any

import torch
from torch import nn

from harness.environment.torch_private import _disable_current_modes
from harness.errors import UserError, require
from harness.problems.base import Problem
from harness.problems.dry_runs import dry_run_on
from harness.problems.fake.stand_ins import sharing_activations, with_one_layer
from harness.problems.named.targets import make, make_function
from harness.problems.on_meta import hollow_from
from harness.problems.users.custom.casts import CASTS, Caster
from harness.state.deferred.model import OnMeta, bytes_of, deferred
from harness.state.deferred.recording import NotRecorded
from harness.state.random_streams import forked_generators

Pass = Callable[[nn.Module], Any]  # passes a batch through a model


def build_on_cpu(
    node: dict[str, Any],
    dtype: str,
    forward: Pass,
    caster: Caster | None = None,
    loss: Pass | None = None,
    problem: Problem | None = None,
) -> nn.Module:
    """Return a new model on the CPU, made from the setting `node` and cast to the dtype.

    Args:
        forward: passes a batch through the model, if lazy layers need that to get their shapes.
        caster: casts the model, and remembers which buffers keep their dtype.
        loss: computes a batch's loss. If it is given, buffers keep their dtype as long as it still succeeds.
        problem: decides whether the model is large, and on which other device the loss can be tried.
    """
    model = _instantiate_model(node, problem)
    caster = caster or Caster(dtype)
    if loss and caster.is_undecided(model):  # find out on throw-away models which buffers can keep their dtype
        is_large = problem is not None and sum(map(bytes_of, model.parameters())) >= problem._large_bytes
        with _disable_current_modes(), forked_generators():
            has_run_on_cpu = not is_large and caster.decide(_instantiate_model(node, problem).cpu(), loss)
            has_other_device = problem is not None and problem._run_device != "cpu"
            # A large model is tried only on the run's device. One that has failed on the CPU may still work there.
            if problem is not None and (is_large or (has_other_device and not has_run_on_cpu)):
                _decide_on_run_device(problem, node, caster, loss)
    model = caster.cast_(model).cpu()
    if _is_lazy(model):
        model.eval()
        with torch.enable_grad():  # the forward pass may compute derivatives
            forward(model)
    return model


def build_on_meta(
    node: dict[str, Any],
    dtype: str,
    forward: Pass,
    caster: Caster | None = None,
    loss: Pass | None = None,
    problem: Problem | None = None,
) -> nn.Module:
    """Return a model on the meta device. It is built on the CPU first only if its constructor needs values."""
    model = None
    with suppress(UserError), torch.device("meta"), warnings.catch_warnings(action="ignore"):
        model = (caster or Caster(dtype)).cast_(_instantiate_model(node, problem))
    if model is None or _is_lazy(model):
        model = build_on_cpu(node, dtype, forward, caster, loss, problem)
    if all(tensor.is_meta for tensor in (*model.parameters(), *model.buffers())):
        return model
    # `model.to("meta")` would untie weights. So copy the model, with a memo that maps each tensor to one on "meta".
    copies = {id(buffer): buffer.to("meta") for buffer in model.buffers()}
    for parameter in model.parameters():
        copies[id(parameter)] = nn.Parameter(parameter.to("meta"), parameter.requires_grad)
    return copy.deepcopy(model, memo=copies)


def build_loss(node: dict[str, Any], dtype: str, device: torch.device) -> Callable:
    """Return the loss function, with its tensors, such as class weights, moved to a device and a dtype."""
    loss = make_function(node, "problem.loss")
    keywords = getattr(loss, "keywords", {})  # the bound arguments, if the loss is a `partial`
    for key, value in keywords.items():
        if isinstance(value, torch.Tensor):
            keywords[key] = value.to(device, getattr(torch, dtype) if value.is_floating_point() else None)
    if not isinstance(loss, nn.Module):
        return loss
    for name, parameter in loss.named_parameters():
        if parameter.requires_grad:
            fix = "freeze it, or let your model hold and call this loss, and set problem.loss=model"
            raise UserError(f"problem.loss has the parameter {name}, which is not trained: {fix}")
    return getattr(loss, CASTS[dtype])().to(device)


def _decide_on_run_device(problem: Problem, node: dict[str, Any], caster: Caster, loss: Pass) -> None:
    """Call `caster.decide` on the run's device. To fit there, equal layers share their weights and activations."""
    device = torch.device(problem._run_device)
    try:  # large tensors stay on "meta": the operators that would fill them are only recorded
        built = deferred(lambda: _instantiate_model(node, problem).cpu(), min_bytes=hollow_from(problem))
    except UserError, NotRecorded:  # the constructor cannot be recorded, so build the model with all its values
        built = OnMeta(_instantiate_model(node, problem).cpu(), recording=None)
    with dry_run_on(problem, device), sharing_activations():
        built.move_others_(device)  # all tensors but the parameters on "meta", which get their values after the cast
        caster.decide(built.model, loss, prepare_=lambda _: with_one_layer(built, device))


def _instantiate_model(node: dict[str, Any], problem: Problem | None) -> nn.Module:
    make_model = partial(make, node, "problem.model")
    model = make_model() if problem is None else problem._model_copies.build(make_model, "problem.model")
    require(isinstance(model, nn.Module), "problem.model", "must make a torch.nn.Module", type(model).__name__)
    return model


def _is_lazy(model: nn.Module) -> bool:
    return any(map(nn.parameter.is_lazy, (*model.parameters(), *model.buffers())))
