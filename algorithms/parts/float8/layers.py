"""Chooses the layers of a model that compute in float8, and converts them.

As in torchtitan and Transformer Engine, these are the routed experts and the linear layers. Left out are the last
linear layer, which returns the logits, layers whose sizes float8 kernels do not support, and the narrow adapters of
LoRA.
"""

from collections import Counter
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

from torch import nn

from algorithms.parts.float8.all_gather import Float8Shards
from algorithms.parts.float8.inputs import LastInput
from algorithms.parts.float8.linear import Float8Weight
from algorithms.parts.float8.recipes import MULTIPLE, ScalingRecipe
from algorithms.parts.split_models.checks import paths_differ
from algorithms.parts.split_models.setting_names import ALGORITHM_NAMES, SettingNames
from algorithms.parts.split_models.trace import trace_of
from algorithms.parts.tensor_parallel.parallel_linear import column_parallel_linear, row_parallel_linear
from algorithms.parts.tensor_parallel.plan import is_transposed
from harness.errors import require
from harness.problems.base import Problem
from harness.problems.batch import Samples
from harness.problems.experts.grouped import load_evenly_
from harness.problems.experts.modules import are_experts, experts_in
from harness.problems.outline import shapes_of
from harness.state.compiled import matches_name

Passes = Callable[[Samples], Any]  # runs the forward and backward passes of a batch


def chosen_layers(model: nn.Module, skipped: Sequence[str]) -> list[str]:
    """Return the names of the modules of an unsplit model that compute in float8.

    Args:
        skipped: name patterns of further modules to leave out, together with their submodules.
    """
    linear = [(name, module) for name, module in model.named_modules() if _is_linear(module)]
    without_adapters = [(name, layer) for name, layer in linear if ".lora_" not in f".{name}"]
    names = []
    for name, layer in without_adapters[:-1]:  # the last layer returns the logits
        if all(size % MULTIPLE == 0 for size in layer.weight.shape):
            names.append(name)
    names += experts_in(model)
    for pattern in skipped:
        names = [name for name in names if not _is_in(name, pattern)]
    return names


def check_layers(
    problem: Problem, recipe: ScalingRecipe, skipped: Sequence[str], names: SettingNames = ALGORITHM_NAMES
) -> list[str]:
    """Refuse a pattern that names no module, and return a warning if no layer computes in float8."""
    model = shapes_of(problem)
    layers = chosen_layers(model, ())
    example = f", such as {layers[0]}" if layers else ""
    for pattern in skipped:
        rule = f"must be patterns of modules with float8 layers{example}"
        require(any(_is_in(name, pattern) for name in layers), f"{names.prefix}.float8_skip", rule, pattern)
    if chosen_layers(model, skipped):
        return []
    reason = f"it needs a linear layer before the last one, whose sizes are multiples of {MULTIPLE}"
    if layers:
        reason = f"{names.prefix}.float8_skip names all of its layers"
    return [f"{names.prefix}.float8={recipe.name} has no effect: {reason}"]


class Float8Layers:
    """The float8 layers of one rank.

    Args:
        recipe: the float8 recipe; None to convert no layer.
        skipped: see `chosen_layers`.
    """

    def __init__(self, problem: Problem, recipe: ScalingRecipe | None, skipped: Sequence[str]) -> None:
        self._problem = problem
        self._recipe = recipe
        self._skipped = skipped
        self._weights: dict[str, Float8Weight] = {}  # keyed by parameter name

    def convert_(self, model: nn.Module, held: nn.Module | None = None) -> None:
        """Replace the chosen layers' `forward`. Call this after layers are split and before blocks are wrapped.

        Args:
            held: the modules of the model that this rank runs; None for all.
        """
        if self._recipe is None:
            return
        names = set(chosen_layers(shapes_of(self._problem), self._skipped))
        local_modules = set((model if held is None else held).modules())
        last = LastInput()  # one cache for all layers, so that those with the same input share its cast
        for name, module in model.named_modules():
            if name in names and module in local_modules and are_experts(module):
                self._convert_experts_(name, module, self._recipe, last)
            elif name in names and module in local_modules:
                weight = Float8Weight(module, "weight", is_transposed(module), self._recipe, last)
                self._weights[f"{name}.weight"] = weight
                module.forward = _forward_of(weight)

    def _convert_experts_(self, name: str, module: Any, recipe: ScalingRecipe, last: LastInput) -> None:
        """Give a module of experts a float8 matmul for each of its two stacks of weights, in `grouped_matmuls`."""
        module.grouped_matmuls = {}
        for key in ("gate_up_proj" if module.has_gate else "up_proj", "down_proj"):
            weight = self._weights[f"{name}.{key}"] = Float8Weight(module, key, module.is_transposed, recipe, last)
            module.grouped_matmuls[key] = weight.times
        # The `forward` of the module's class ignores `grouped_matmuls`. Replace it, unless that has been done already.
        if "forward" not in vars(module):
            load_evenly_(module)

    def keeping_casts(self, passes: Passes) -> Passes:
        """Wrap `passes`, so that each weight is cast once per batch, as in Transformer Engine."""

        def run(batch: Samples) -> None:
            for weight in self._weights.values():
                weight.keep_casts()
            passes(batch)
            for weight in self._weights.values():
                weight.kept = None  # frees the casts, which the optimizer's step is about to make stale

        return run if self._weights else passes

    def gathering(self, root: nn.Module, passes: Passes) -> Passes:
        """Wrap `passes`, so that FSDP all-gathers in float8 each weight in `root` with one scale and one reader."""
        if not (self._weights and self._recipe and self._recipe.is_tensorwise) or paths_differ(self._problem):
            return passes
        readers = trace_of(self._problem).readers  # for each parameter, the stacks of running modules that read it
        uses = Counter(id(parameter) for _, parameter in root.named_parameters(remove_duplicate=False))
        unshared = []
        for name, weight in self._weights.items():
            owner = name.rpartition(".")[0]
            is_untied = uses[id(weight.parameter)] == 1  # any other reader would get float8 values without their scale
            if is_untied and all(stack and stack[-1] == owner for stack in readers.get(name, ())):
                unshared.append(weight)
        shards = Float8Shards(root, unshared, self._recipe)

        def run(batch: Samples) -> None:
            shards.agree_on_scales()
            passes(batch)

        return run


def _is_linear(module: Any) -> bool:
    if type(module).__name__ == "NonDynamicallyQuantizableLinear":
        return False  # `nn.MultiheadAttention` reads this layer's weight, and never calls the layer
    is_plain = type(module).forward is nn.Linear.forward or is_transposed(module)
    return is_plain and "weight" in module._parameters and "forward" not in vars(module)


def _is_in(name: str, pattern: str) -> bool:
    return matches_name(name, pattern) or matches_name(name, f"{pattern}.*")


def _forward_of(weight: Float8Weight) -> Callable[..., Any]:
    """Return the float8 form of a layer's `forward`, which tensor parallelism may have replaced."""
    split = vars(weight.module).get("forward")  # tensor parallelism sets it to `partial(function, module, group, ...)`
    if split is None:
        return weight.linear
    in_float8 = {column_parallel_linear: weight.column, row_parallel_linear: weight.row}
    group = split.args[1]
    return partial(in_float8[split.func], group)
