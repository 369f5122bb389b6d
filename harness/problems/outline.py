"""Finds the output shape and the cost of each layer of a chain (`structure/chain.py`), once for all workers."""

from contextlib import nullcontext
from dataclasses import dataclass, replace
from typing import Any

import torch
from torch import nn
from torch.nn.attention import SDPBackend, sdpa_kernel
from torch.utils.flop_counter import FlopCounterMode

from harness.environment.torch_private import _disable_current_modes
from harness.problems.base import Problem
from harness.problems.dry_runs import cached_on_problem, dry_run_model, first_samples
from harness.problems.experts.grouped import load_evenly_
from harness.problems.fake.models import assume_whole_sequences, copy_of
from harness.problems.on_meta import CPU, all_on_meta, on_meta
from harness.problems.structure.chain import chain_of
from harness.state.building import unwatched
from harness.state.parameters import Slot, layout_of
lazy from harness.problems.layered import Layered

META = torch.device("meta")


@dataclass(frozen=True)
class Outline:
    """The shape and dtype of a layer's output, and the layer's cost, for a batch of some size."""

    shape: torch.Size
    dtype: torch.dtype | None  # None if the output is not one tensor
    flops: float  # of the layer's forward pass, by torch's flop counter
    in_place: bool = False  # whether the layer overwrites its input


def shapes_of(problem: Problem) -> Any:
    """Return the model on the device "meta", where tensors have only shapes."""
    if problem.is_fake:
        return load_evenly_(copy_of(_template(problem)))  # fake tokens cannot be routed, so experts get equal loads
    return _build_on_meta(problem)


@cached_on_problem
def whole_layout(problem: Problem) -> list[Slot]:
    """Return where each trainable parameter lies in the flat vector of the unsplit model."""
    return layout_of(model_to_look_at(problem))


@cached_on_problem
def tied_names(problem: Problem) -> list[str]:
    """Return the alias names of trainable parameters that several modules share."""
    model = model_to_look_at(problem)
    with_aliases = model.named_parameters(remove_duplicate=False)
    without_aliases = dict(model.named_parameters())
    return [name for name, parameter in with_aliases if parameter.requires_grad and name not in without_aliases]


def model_to_look_at(problem: Problem) -> nn.Module:
    """Return a model only for inspection, whose tied parameters stay tied. `shapes_of` may untie a user's."""
    if problem.is_fake:
        return _template(problem)
    if problem.is_large:
        return on_meta(problem, 0, CPU).model
    with _disable_current_modes(), unwatched():
        return problem.build_model(CPU, 0)


def _build_on_meta(problem: Problem) -> nn.Module:
    if problem.is_large:
        return all_on_meta(problem)
    with _disable_current_modes():
        return problem.build_model(META, 0)


@cached_on_problem
def _template(problem: Problem) -> nn.Module:
    """Return the one model that all models of a fake problem are copied from, since building it is slow."""
    model = _build_on_meta(problem)
    assume_whole_sequences()
    return model


def outlines(problem: Layered, samples: int, autocast: str | None = None) -> list[Outline]:
    """Return the outlines of the chain's layers for a batch of this size. `autocast` names a dtype, or is None."""
    if autocast:  # `problem.outlines` caches only the outlines without autocast
        return _extrapolate_outlines(problem, samples, autocast)
    if samples not in problem.outlines:
        if problem.is_fake:
            problem.outlines[samples] = _trace_on_meta(problem, samples, problem.opened_layers)
        else:
            problem.outlines[samples] = _extrapolate_outlines(problem, samples, autocast)
    return problem.outlines[samples]


@cached_on_problem
def _trace_on_meta(problem: Layered, samples: int, opened: frozenset[str]) -> list[Outline]:
    """Return each layer's outline for a batch of this many samples, from a pass over tensors without values."""
    shape, dtype = problem.layout(torch.zeros(samples, dtype=torch.int32))[0]  # of the model's input
    with _disable_current_modes():
        return _trace_layers(shapes_of(problem), torch.zeros(shape, dtype=dtype, device=META), opened, skips_equal=True)


@cached_on_problem
def _trace_two_and_three(
    problem: Layered, autocast: str | None, opened: frozenset[str]
) -> list[tuple[Outline, Outline]]:
    """Return each layer's outlines for batches of two and three samples, from a dry run that may read values."""
    # Attention runs unfused, since the flop counter misses the CPU's fused operator.
    with dry_run_model(problem) as model, sdpa_kernel(SDPBackend.MATH):
        inputs = problem.gather(first_samples(problem, 4))[0][:3]  # three of four, as a collate_fn may need pairs
        precision = torch.autocast(inputs.device.type, getattr(torch, autocast)) if autocast else nullcontext()
        with precision, torch.set_grad_enabled(problem.traits.differentiates):
            two = _trace_layers(model, inputs[:2].clone(), opened, skips_equal=problem.is_large)
            three = _trace_layers(model, inputs, opened, skips_equal=problem.is_large)
            return list(zip(two, three, strict=True))


def _extrapolate_outlines(problem: Layered, samples: int, autocast: str | None) -> list[Outline]:
    """Return each layer's outline for any batch, assuming that its sizes and its cost are linear in the samples."""
    extrapolated = []
    for two, three in _trace_two_and_three(problem, autocast, problem.opened_layers):
        shape = [small + (samples - 2) * (large - small) for small, large in zip(two.shape, three.shape, strict=True)]
        flops_per_sample = max(two.flops / 2, three.flops / 3)
        extrapolated.append(replace(two, shape=torch.Size(shape), flops=flops_per_sample * samples))
    return extrapolated


def kind_of(layer: nn.Module) -> list[Any]:
    """Return the classes, settings and weights' shapes of a layer's modules, without their position, `layer_idx`."""
    kinds = []
    for module in layer.modules():
        shapes = [parameter.shape for parameter in module.parameters(recurse=False)]
        settings = {key: value for key, value in vars(module).items() if _is_setting(value) and key != "layer_idx"}
        kinds.append((type(module), shapes, settings))
    return kinds


def _is_setting(value: object) -> bool:
    return all(map(_is_setting, value)) if isinstance(value, tuple | list) else isinstance(value, int | float | str)


def _have_same_form(first: Outline, second: Outline) -> bool:
    return (first.shape, first.dtype) == (second.shape, second.dtype)


def _trace_layers(model: nn.Module, inputs: Any, opened: frozenset[str], skips_equal: bool) -> list[Outline]:
    """Run a chain's layers in turn, and return their outlines. With `skips_equal`, repeats of a layer do not run.

    `opened` names the nested `nn.Sequential`s whose children count as layers of the chain.
    """
    layer_outlines: list[Outline] = []
    kind = None
    for layer in chain_of(model, inputs.shape[1:], opened):
        previous_kind = kind
        kind = kind_of(layer) if skips_equal and isinstance(inputs, torch.Tensor) else None
        is_repeated = kind is not None and previous_kind == kind
        # If the previous layer's input and output have the same form, this equal layer gets an input of that form too.
        if is_repeated and len(layer_outlines) > 1 and _have_same_form(layer_outlines[-2], layer_outlines[-1]):
            layer_outlines.append(layer_outlines[-1])
            continue
        version = getattr(inputs, "_version", 0)  # torch counts the writes to a tensor there
        with FlopCounterMode(display=False) as counter:
            outputs = layer(inputs)
        shape, dtype = (outputs.shape, outputs.dtype) if isinstance(outputs, torch.Tensor) else (torch.Size(), None)
        in_place = getattr(inputs, "_version", 0) != version
        layer_outlines.append(Outline(shape, dtype, float(counter.get_total_flops()), in_place))
        inputs = outputs
    return layer_outlines
