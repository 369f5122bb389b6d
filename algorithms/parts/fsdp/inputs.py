"""Keeps the dtype of a model's inputs under a narrower `param_dtype`, where the model can compute with them.

Torch's FSDP rounds the inputs of every block: in bfloat16 the time step 998.4 becomes 1000 before the model has
embedded it. Here data is rounded only when it reaches one of torch's layers with parameters. A module that combines
data with its parameters itself may fail on the two dtypes, so dry runs decide for each argument of the model and of
its blocks. Activations, which require a gradient, are always rounded.
"""

import warnings
from collections.abc import Collection, Sequence
from contextlib import ExitStack, nullcontext
from functools import partial
from itertools import count
from typing import Any, NamedTuple

import torch
from torch import nn

from algorithms.parts.fsdp.blocks import find_blocks
from algorithms.parts.fsdp.wrapping import cast_outputs_
from algorithms.parts.split_models.trace import trace_of
from harness.environment.torch_private import tree_map_only
from harness.inspection.gradients import backward_without_memory
from harness.problems.base import Problem
from harness.problems.dry_runs import cached_on_problem, dry_run_model, first_samples
from harness.problems.tokens.next_token import NextToken

# An `Input` names one tensor: (a `forward`, an argument's position or keyword, the tensor's index within the argument).
Input = tuple[str, int | str, int]
_MODEL = "the model"
_NO_LAYERS = (nn.Module.__module__, nn.Sequential.__module__)  # torch's Python modules with base classes and containers


class InputPlan(NamedTuple):
    """The inputs of a model and of its blocks that keep their dtype, and those that have to be rounded."""

    kept: tuple[Input, ...] = ()
    rounded: tuple[Input, ...] = ()


class InputCasts:
    """Casts the floating-point inputs of a model, of its blocks and of its layers, except for those in `uncast`.

    Attributes:
        seen: the inputs that have had data of a wider dtype, in the order of calls.
    """

    def __init__(self, dtype: torch.dtype, uncast: Collection[Input]) -> None:
        self._dtype = dtype
        self._kept = uncast
        self.seen: dict[Input, None] = {}

    def attach_(self, model: nn.Module, blocks: Sequence[nn.Module]) -> ExitStack:
        """Register the casts ahead of all present hooks, and return a context whose end removes them."""
        # Name the `forward` of each module to hook. Torch's layers get None, which means that every input is cast.
        functions: dict[nn.Module, str | None] = {block: _name_forward(block) for block in blocks}
        functions[model] = _MODEL
        functions |= dict.fromkeys(filter(_is_torch_layer, model.modules()), None)
        hooks = ExitStack()
        for module, function in functions.items():
            cast = partial(self._cast_arguments, function)
            hooks.enter_context(module.register_forward_pre_hook(cast, prepend=True, with_kwargs=True))
        return hooks

    def _cast_arguments(self, function: str | None, _: nn.Module, args: tuple, kwargs: dict) -> tuple[tuple, dict]:
        cast_args = tuple(self._cast_argument(function, position, value) for position, value in enumerate(args))
        return cast_args, {key: self._cast_argument(function, key, value) for key, value in kwargs.items()}

    def _cast_argument(self, function: str | None, key: int | str, value: Any) -> Any:
        """Cast the tensors in one argument, and record in `seen` those that are data and would lose precision."""
        if isinstance(value, torch.Tensor) and value.dtype == self._dtype:
            return value
        numbers = count()

        def cast_tensor(tensor: torch.Tensor) -> torch.Tensor:
            number = next(numbers)
            if not tensor.is_floating_point():
                return tensor
            if function is None or tensor.requires_grad or tensor.itemsize <= self._dtype.itemsize:
                return tensor.to(self._dtype)
            self.seen[function, key, number] = None
            return tensor if (function, key, number) in self._kept else tensor.to(self._dtype)

        return tree_map_only(torch.Tensor, cast_tensor, value)


@cached_on_problem
def plan_inputs(problem: Problem, param_dtype: str | None, autocast: str | None) -> InputPlan:
    """Find the inputs that can keep their dtype, by trying whether a pass completes without their casts."""
    # No plan is needed for a built-in model, which begins with a layer, or for a decoder, which takes integers.
    if param_dtype in (None, problem.dtype) or not problem.runs_user_code or isinstance(problem, NextToken):
        return InputPlan()
    dtype = getattr(torch, str(param_dtype))
    trace_of(problem)  # `find_blocks` needs it, and would build a second model
    with dry_run_model(problem, needs_values=not problem.is_fake) as built:
        model, blocks = find_blocks(built, problem)
        _cast_parameters_(model, dtype)
        cast_outputs_(model, getattr(torch, problem.dtype))
        uncast: list[Input] = []
        rounded: list[Input] = []
        casts = InputCasts(dtype, uncast)  # it shares the list, so the changes below affect the next pass
        with casts.attach_(model, blocks):
            if not _completes_pass(problem, model, autocast):
                return InputPlan()  # the run reports the error
            # Try to leave all undecided inputs uncast at once. If that fails, undo it, and try them one by one. Repeat,
            # since an uncast input may reach further blocks, and the pass then adds their inputs to `casts.seen`.
            while undecided := [key for key in casts.seen if key not in uncast and key not in rounded]:
                uncast += undecided
                if _completes_pass(problem, model, autocast):
                    continue
                del uncast[-len(undecided) :]
                for key in undecided:
                    uncast.append(key)
                    if not _completes_pass(problem, model, autocast):
                        rounded.append(uncast.pop())
    return InputPlan(tuple(uncast), tuple(rounded))


def notes_of_inputs(problem: Problem, param_dtype: str | None, autocast: str | None) -> list[str]:
    """Return a warning if an input has to be rounded before the model's own code gets it."""
    rounded = plan_inputs(problem, param_dtype, autocast).rounded
    names = " and ".join(dict.fromkeys(f"input {key} of {function}" for function, key, _ in rounded))
    fix = "if its precision matters, cast it in `forward` where it meets a parameter"
    return [f"param_dtype={param_dtype} rounds {names}, since the model fails without that: {fix}"] if rounded else []


def _name_forward(module: nn.Module) -> str:
    """Return the name of a module's `forward`, which equal blocks share and FSDP's subclass keeps."""
    return next(f"{kind.__name__}.forward" for kind in type(module).__mro__ if "forward" in vars(kind))


def _is_torch_layer(module: nn.Module) -> bool:
    """Return whether a module has parameters, and derives from a layer of torch that is not a mere container."""
    module_names = {kind.__module__ for kind in type(module).__mro__}.difference(_NO_LAYERS)
    is_from_torch = any(name.startswith("torch.nn.modules.") for name in module_names)
    return is_from_torch and next(module.parameters(), None) is not None


def _cast_parameters_(model: nn.Module, dtype: torch.dtype) -> None:
    """Give a dry run's model the dtypes that FSDP gathers. Parameters of one shape share a tensor, to save memory."""
    by_shape: dict[torch.Size, torch.Tensor] = {}
    for parameter in model.parameters():
        is_trainable_scalar = parameter.ndim == 0 and parameter.requires_grad  # FSDP neither shards nor casts these
        if parameter.is_floating_point() and not is_trainable_scalar:
            parameter.data = by_shape.setdefault(parameter.shape, parameter.data.to(dtype))


def _completes_pass(problem: Problem, model: nn.Module, autocast: str | None) -> bool:
    samples = first_samples(problem)
    try:
        with warnings.catch_warnings(action="ignore"):
            with torch.autocast(samples.device.type, getattr(torch, autocast)) if autocast else nullcontext():
                loss = problem.loss(model, samples)
            backward_without_memory(model, [loss])
    except Exception:  # the user's code may raise anything
        return False
    return True
