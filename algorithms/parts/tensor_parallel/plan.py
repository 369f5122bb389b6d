"""The meaning of a problem's `tensor_plan` for the parameters and activations of its model."""

from collections.abc import Collection, Mapping
from itertools import takewhile
from math import gcd
from typing import Any

from torch import nn
from torch.distributed.tensor import Replicate, Shard
from torch.distributed.tensor.placement_types import Placement

from algorithms.parts.split_models.trace import trace_of
from harness.errors import Unfit, UserError, require
from harness.problems.base import Problem
from harness.problems.layered import Layered
from harness.problems.outline import shapes_of
from harness.problems.tensor_styles import COLUMN, COLUMN_QKV, PARTIAL, ROW, SEQUENCE, STYLES, matching
from harness.problems.trial_model import cached_on_problem

FUSED = {COLUMN: 1, COLUMN_QKV: 3}  # the column-parallel styles, and how many matrices each weight concatenates


@cached_on_problem
def plan_of(problem: Layered) -> dict[str, str]:
    """Return the style of each module that the problem's plan names, with patterns and LoRA layers resolved.

    Raises:
        UserError: for an unknown module or style, or a module that cannot have its style.
    """
    modules, plan = dict(shapes_of(problem).named_modules()), dict[str, str]()
    for pattern, style in problem.tensor_plan().items():
        require(style in STYLES, f"tensor_plan[{pattern!r}]", f"must be one of {', '.join(STYLES)}", style)
        if not (names := matching(modules, str(pattern))):
            raise UserError(
                f"the tensor_plan has {pattern!r}, which matches no module: use a name of `named_modules()`"
            )
        for name in names:
            plan |= _resolved(name, modules[name], style)
    return plan


def _resolved(name: str, module: Any, style: str) -> dict[str, str]:
    if style == PARTIAL:
        return {key: style for key, _ in module.named_modules(prefix=name)}
    if style == SEQUENCE:
        return {name: style}
    if len(getattr(module, "lora_A", ())) and hasattr(module, "base_layer") and not getattr(module, "lora_variant", ()):
        side = "lora_A" if style == ROW else "lora_B"  # of peft's two factors, the one that has the sharded dimension
        adapters = {f"{name}.{side}.{adapter}": style for adapter in module.lora_A}
        return _resolved(f"{name}.base_layer", module.base_layer, style) | adapters
    is_embedding = type(module).forward is nn.Embedding.forward and style == ROW and not module.scale_grad_by_freq
    is_linear = type(module).forward is nn.Linear.forward or is_transposed(module)
    if not (is_embedding or is_linear) or "weight" not in module._parameters:
        rule = 'only a plain nn.Linear can be split, and an nn.Embedding by "row"'
        raise UserError(f"the tensor_plan splits {name}, a {type(module).__name__}, and {rule}: leave it out")
    return {name: style}


def is_transposed(module: nn.Module) -> bool:
    """Return whether a module is GPT-2's linear layer, whose weight has shape (inputs, outputs)."""
    return type(module).__name__ == "Conv1D" and type(module).__module__.startswith("transformers.")


def resize_heads_(model: Any, plan: Mapping[str, str], degree: int) -> None:
    """Set the `split_size` of GPT-2's attention to the width of its shards of query, key and value."""
    if COLUMN_QKV in plan.values():
        for module in model.modules():
            if type(module).__name__ == "GPT2Attention":
                module.split_size //= degree


def placement(model: nn.Module, plan: Mapping[str, str], parameter: str) -> Placement:
    """Return how a parameter of the model is placed, by its name."""
    name, _, own = parameter.rpartition(".")
    return module_placement(plan.get(name, SEQUENCE), model.get_submodule(name), own)


def module_placement(how: str, module: nn.Module, parameter: str) -> Placement:
    """Return how a parameter of a module is placed, by the module's style."""
    if how not in (*FUSED, ROW) or (how == ROW and parameter != "weight"):
        return Replicate()
    if parameter != "weight" or isinstance(module, nn.Embedding):
        return Shard(0)
    return Shard(int((how == ROW) != is_transposed(module)))


def sequence_parallel_layers(plan: Mapping[str, str]) -> set[str]:
    """Return the layers of the chain whose activations sequence parallelism shards."""
    return {name.partition(".")[0] for name, how in plan.items() if how == SEQUENCE or (how == ROW and "." not in name)}


def partial_parameters(
    model: nn.Module, plan: Mapping[str, str], inside: set[str], every_name: bool = False
) -> list[str]:
    """Return the replicated trainable parameters that see sharded activations, so that their gradients are summed.

    Args:
        inside: the sequence-parallel layers.
        every_name: whether to return a tied parameter under each of its names.
    """
    names = [name for name, each in model.named_parameters(remove_duplicate=not every_name) if each.requires_grad]
    names = [name for name in names if name.partition(".")[0] in inside or plan.get(name.rpartition(".")[0]) == PARTIAL]
    return [name for name in names if isinstance(placement(model, plan, name), Replicate)]


def final_columns(problem: Layered, model: nn.Module, without: Collection[str] = ()) -> list[str]:
    """Return the column-parallel modules that no row-parallel one follows, if the layers `without` are left out."""
    plan, order = plan_of(problem), trace_of(problem).called or dict(model.named_modules())
    split = [name for name in order if plan.get(name) in (*FUSED, ROW) and name.partition(".")[0] not in without]
    return list(dict.fromkeys(takewhile(lambda name: plan[name] != ROW, reversed(split))))


def check_plan(problem: Problem, sequence_parallel: bool) -> Layered:
    """Return the problem, if its layers can be split.

    Raises:
        Unfit: if they cannot be, or not along the sequence where that is asked for.
    """
    plan = plan_of(problem) if isinstance(problem, Layered) else {}
    if not isinstance(problem, Layered) or not plan:
        raise Unfit("tensor parallelism needs a `tensor_plan` that says how to split the layers, and there is none")
    if sequence_parallel and SEQUENCE not in plan.values():
        raise Unfit('algorithm.sequence_parallel=true needs "sequence" modules in the plan, and this one has none')
    if sequence_parallel and not isinstance(shapes_of(problem), nn.Sequential):
        raise UserError("algorithm.sequence_parallel=true needs a model that is an nn.Sequential: set it to false")
    return problem


def larger_degree(problem: Problem, degree: int, needed: int, sequence_parallel: bool) -> int:
    """Return a larger number of workers among which layers can be split; 0 if there is none.

    It is the smallest number that is at least `needed`, or else the largest possible one.
    """
    if not isinstance(problem, Layered):
        return 0
    common = gcd(*_divisors(problem, sequence_parallel).values())
    possible = [number for number in range(degree + 1, common + 1) if common % number == 0]
    return next((number for number in possible if number >= needed), possible[-1] if possible else 0)


def allows_sequence_parallel(problem: Problem, degree: int) -> bool:
    """Return whether algorithm.sequence_parallel=true works for a problem whose layers `degree` workers split."""
    if not isinstance(problem, Layered) or SEQUENCE not in problem.tensor_plan().values():
        return False
    return all(size % degree == 0 for size in problem.tensor_divisors(sequence_parallel=True).values())


def check_degree(problem: Problem, degree: int, field: str, sequence_parallel: bool) -> None:
    """Refuse a number of workers that layers cannot be split among.

    Raises:
        UserError: naming the setting that gives it, what it has to divide, and a number that does.
    """
    assert isinstance(problem, Layered)
    sizes = _divisors(problem, sequence_parallel)
    fewer = max(number for number in range(1, degree + 1) if gcd(*sizes.values()) % number == 0)
    for name, size in sizes.items():
        if size % degree:
            raise UserError(f"{field} must divide {name}={size}, which it splits, got {degree}: set {field}={fewer}")


@cached_on_problem
def _divisors(problem: Layered, sequence_parallel: bool) -> dict[str, int]:
    """Return the sizes that the degree must divide: the problem's own, then those of all split weights."""
    model, sizes = shapes_of(problem), dict(problem.tensor_divisors(sequence_parallel))
    for name, style in plan_of(problem).items():
        if isinstance(where := module_placement(style, module := model.get_submodule(name), "weight"), Shard):
            sizes[f"the features of {name}.weight"] = module.weight.shape[where.dim] // FUSED.get(style, 1)
    return sizes
