"""Interprets a problem's `tensor_plan`: how the parameters and activations of its model are sharded.

`harness/problems/structure/tensor_styles.py` explains the styles. The degree is how many workers split each layer.
"""

import copy
from collections.abc import Collection, Mapping
from itertools import accumulate, takewhile
from math import ceil, gcd
from typing import Any

from torch import nn
from torch.distributed.tensor import Replicate, Shard
from torch.distributed.tensor.placement_types import Placement

from algorithms.parts.split_models.setting_names import ALGORITHM_NAMES, SettingNames
from algorithms.parts.split_models.trace import trace_of
from harness.errors import Unfit, UserError, require
from harness.problems.base import Problem
from harness.problems.dry_runs import cached_on_problem
from harness.problems.experts.modules import experts_in
from harness.problems.layered import Layered
from harness.problems.outline import shapes_of
from harness.problems.structure.decoders import decoder_names
from harness.problems.structure.tensor_styles import (
    COLUMN,
    COLUMN_GATE_UP,
    COLUMN_OF_LATENT,
    COLUMN_QKV,
    LATENT,
    PARTIAL,
    ROW,
    SEQUENCE,
    STYLES,
    is_embedding,
    matching,
    transformers_heads,
)
from harness.problems.tokens.next_token import NextToken
from harness.state.compiled import drop_wrapper_names

# the column-parallel styles, each with the number of matrices fused in its weight
FUSED = {COLUMN: 1, COLUMN_OF_LATENT: 1, COLUMN_QKV: 3, COLUMN_GATE_UP: 2}


@cached_on_problem
def plan_of(problem: Layered) -> dict[str, str]:
    """Return the style of each module that the problem's plan names, with patterns and LoRA layers resolved.

    Raises:
        UserError: for an unknown module or style, or a module that cannot have its style.
    """
    modules = dict(shapes_of(problem).named_modules())
    plan = dict[str, str]()
    for pattern, style in problem.tensor_plan().items():
        require(style in STYLES, f"tensor_plan[{pattern!r}]", f"must be one of {', '.join(STYLES)}", style)
        names = matching(modules, str(pattern)) or matching(modules, drop_wrapper_names(str(pattern)))
        if not names:
            fix = "use a name of `named_modules()`"
            raise UserError(f"the tensor_plan has {pattern!r}, which matches no module: {fix}")
        for name in names:
            plan |= _resolve_style(name, modules[name], style)
    return plan


def _resolve_style(name: str, module: Any, style: str) -> dict[str, str]:
    """Return the styles that one entry of a plan gives to a module, or to the modules inside it."""
    if style == PARTIAL:
        return {key: style for key, _ in module.named_modules(prefix=name)}
    if style in (SEQUENCE, LATENT):
        return {name: style}
    if len(getattr(module, "lora_A", ())) and hasattr(module, "base_layer") and not getattr(module, "lora_variant", ()):
        side = "lora_A" if style == ROW else "lora_B"  # the LoRA factor that has the sharded dimension
        adapters = {f"{name}.{side}.{adapter}": style for adapter in module.lora_A}
        adapters |= {f"{name}.lora_A.{adapter}": PARTIAL for adapter in module.lora_A if style == COLUMN_OF_LATENT}
        return _resolve_style(f"{name}.base_layer", module.base_layer, style) | adapters
    is_linear = type(module).forward is nn.Linear.forward or is_transposed(module)
    can_be_split = (is_embedding(module) and style == ROW) or is_linear
    if not can_be_split or "weight" not in module._parameters:
        rule = 'only a plain nn.Linear can be split, and an nn.Embedding by "row"'
        raise UserError(f"the tensor_plan splits {name}, a {type(module).__name__}, and {rule}: leave it out")
    return {name: style}


def is_transposed(module: nn.Module) -> bool:
    """Return whether a module is GPT-2's linear layer, whose weight has shape (inputs, outputs)."""
    return type(module).__name__ == "Conv1D" and type(module).__module__.startswith("transformers.")


def resize_heads_(model: Any, plan: Mapping[str, str], degree: int) -> None:
    """Set the widths of the query, key and value shards in the attention modules of GPT-2 and Phi-3."""
    if COLUMN_QKV in plan.values():
        for module in model.modules():
            if type(module).__name__ == "GPT2Attention":
                module.split_size //= degree
            elif type(module).__name__ == "Phi3Attention":
                module.config = copy.copy(module.config)
                module.config.num_attention_heads //= degree
                module.num_key_value_heads //= degree


@cached_on_problem
def fused_ratios(problem: Layered, style: str) -> tuple[int, ...]:
    """Return the relative sizes of the matrices fused in a weight. Several query heads may share a key and a value."""
    heads = list(transformers_heads(shapes_of(problem)).values()) if style == COLUMN_QKV else []
    return (heads[0] // heads[-1], 1, 1) if heads else (1,) * FUSED.get(style, 1)  # query heads for each key head


def find_placement(model: nn.Module, plan: Mapping[str, str], parameter: str) -> Placement:
    """Return how a parameter of the model is placed, by its name."""
    name, _, attribute = parameter.rpartition(".")
    return module_placement(plan.get(name, SEQUENCE), model.get_submodule(name), attribute)


def module_placement(how: str, module: nn.Module, parameter: str) -> Placement:
    """Return how a parameter of a module is placed, by the module's style."""
    if how not in (*FUSED, ROW) or (how == ROW and parameter != "weight"):
        return Replicate()
    if parameter != "weight" or isinstance(module, nn.Embedding):
        return Shard(0)
    return Shard(int((how == ROW) != is_transposed(module)))  # "row" cuts the inputs: dimension 1, or 0 if transposed


def sequence_parallel_layers(plan: Mapping[str, str]) -> set[str]:
    """Return the children of an `nn.Sequential` whose activations sequence parallelism shards."""
    marked_layers = {name.partition(".")[0] for name, style in plan.items() if style == SEQUENCE}
    row_layers = {name for name, style in plan.items() if style == ROW and "." not in name}
    return marked_layers | row_layers


@cached_on_problem
def sequence_layers(problem: Layered) -> set[str]:
    """Return the sequence-parallel layers of a problem. In a decoder these may be its blocks, final norm and head."""
    plan = plan_of(problem)
    names = decoder_names(shapes_of(problem))
    if names is None:
        return sequence_parallel_layers(plan)
    inside = {name for name in (*names.blocks, names.norm) if plan.get(name) == SEQUENCE}
    return inside | {names.head} if names.norm in inside else inside


def is_within(name: str, layers: Collection[str]) -> bool:
    """Return whether a module or a parameter is one of these layers, or belongs to one."""
    return any(prefix in layers for prefix in accumulate(name.split("."), "{}.{}".format))  # "a", "a.b", "a.b.c"


def why_positions_stay_whole(problem: Layered) -> str:
    """Return why sequence parallelism would make the ranks behave differently; "" if it would not."""
    trace = trace_of(problem)
    causes = [(name, f"the buffer {name}") for name in trace.changed_buffers]
    experts = experts_in(shapes_of(problem)) if trace.branches else {}  # a loop over experts may differ between ranks
    branching = [stack[-1] for stack in trace.branches if stack]
    causes += [(name, f"the control flow of {name}") for name in branching if name not in experts]
    return next((cause for name, cause in causes if is_within(name, sequence_layers(problem))), "")


def partial_parameters(
    model: nn.Module, plan: Mapping[str, str], inside: set[str], every_name: bool = False
) -> list[str]:
    """Return the replicated trainable parameters that see sharded activations, so that their gradients are summed.

    Args:
        inside: the sequence-parallel layers.
        every_name: whether to return a tied parameter under each of its names.
    """
    parameters = model.named_parameters(remove_duplicate=not every_name)
    names = [name for name, parameter in parameters if parameter.requires_grad]
    names = [name for name in names if is_within(name, inside) or plan.get(name.rpartition(".")[0]) == PARTIAL]
    return [name for name in names if isinstance(find_placement(model, plan, name), Replicate)]


def final_columns(problem: Layered, model: nn.Module, without: Collection[str] = ()) -> list[str]:
    """Return the column-parallel modules that no row-parallel one follows, last first. Ignore the layers `without`."""
    plan = plan_of(problem)
    order = trace_of(problem).called or dict(model.named_modules())  # the trace of a fake `nn.Sequential` is empty
    split = [name for name in order if plan.get(name) in (*FUSED, ROW) and name.partition(".")[0] not in without]
    return list(dict.fromkeys(takewhile(lambda name: plan[name] != ROW, reversed(split))))


@cached_on_problem
def shards_loss(problem: Layered) -> bool:
    """Return whether the loss is computed from the shards of the outputs, which are then not gathered."""
    model = shapes_of(problem)
    takes_shards = problem.has_objective_of_part and not problem.has_own_loss and bool(final_columns(problem, model))
    has_known_layers = type(model) is nn.Sequential or decoder_names(model) is not None
    return takes_shards and has_known_layers and (problem.has_chunked_loss or not problem.loss_terms.is_weighted)


def check_plan(problem: Problem, sequence_parallel: bool, names: SettingNames = ALGORITHM_NAMES) -> Layered:
    """Return the problem, and refuse it if its layers cannot be split.

    Raises:
        Unfit: if the layers cannot be split, or do not allow the requested sequence parallelism.
    """
    plan = plan_of(problem) if isinstance(problem, Layered) else {}
    if not isinstance(problem, Layered) or not plan:
        raise Unfit("tensor parallelism needs a `tensor_plan` that says how to split the layers, and there is none")
    setting = f"{names.prefix}.sequence_parallel=true"
    if sequence_parallel and SEQUENCE not in plan.values():
        raise Unfit(f'{setting} needs "sequence" modules in the plan, and this one has none')
    if sequence_parallel and not _has_layers(problem):
        kinds = "an nn.Sequential or a Hugging Face decoder"
        raise UserError(f"{setting} needs a model that is {kinds}: set it to false")
    return problem


def _has_layers(problem: Layered) -> bool:
    model = shapes_of(problem)
    return isinstance(model, nn.Sequential) or decoder_names(model) is not None


def larger_degree(problem: Problem, degree: int, needed: int, sequence_parallel: bool) -> int:
    """Return a larger number of workers among which layers can be split; 0 if there is none.

    The result is the smallest valid number that is at least `needed`, or else the largest valid one.
    """
    if not isinstance(problem, Layered):
        return 0
    common = gcd(*_divisors(problem, sequence_parallel).values())
    possible = [number for number in range(degree + 1, common + 1) if common % number == 0]
    return next((number for number in possible if number >= needed), max(possible, default=0))


@cached_on_problem
def allows_sequence_parallel(problem: Problem, degree: int) -> bool:
    """Return whether algorithm.sequence_parallel=true works for a problem whose layers `degree` workers split."""
    if not isinstance(problem, Layered) or SEQUENCE not in problem.tensor_plan().values():
        return False
    if not _has_layers(problem) or why_positions_stay_whole(problem):
        return False
    return all(size % degree == 0 for size in problem.tensor_divisors(sequence_parallel=True).values())


def check_degree(problem: Problem, degree: int, field: str, sequence_parallel: bool) -> None:
    """Refuse a number of workers that layers cannot be split among.

    Raises:
        UserError: if the degree does not divide a size. The message names the setting, the size and a valid degree.
    """
    assert isinstance(problem, Layered)
    sizes = _divisors(problem, sequence_parallel)
    fewer = max(number for number in range(1, degree + 1) if gcd(*sizes.values()) % number == 0)
    for name, size in sizes.items():
        if size % degree:
            rule = f"must divide {name}={size}, which it splits"
            raise UserError(f"{field} {rule}, got {degree}: set {field}={fewer}", field)
    for name in _vocabularies(problem):
        rows = len(shapes_of(problem).get_submodule(name).weight)
        if (degree - 1) * ceil(rows / degree) >= rows:
            reason = f"leaves a rank none of the {rows} tokens of {name}"
            raise UserError(f"{field}={degree} {reason}: set a smaller one", field)


@cached_on_problem
def _vocabularies(problem: Layered) -> list[str]:
    """Return the modules with one weight row per token, whose last shard may be smaller."""
    model = shapes_of(problem)
    split = [name for name, style in plan_of(problem).items() if style == ROW]
    heads = final_columns(problem, model) if isinstance(problem, NextToken) and shards_loss(problem) else []
    return [name for name in split if isinstance(model.get_submodule(name), nn.Embedding)] + heads


@cached_on_problem
def _divisors(problem: Layered, sequence_parallel: bool) -> dict[str, int]:
    """Return the sizes that the degree must divide: first the problem's own, then the sizes of all split weights."""
    model = shapes_of(problem)
    sizes = dict(problem.tensor_divisors(sequence_parallel))
    for name, style in plan_of(problem).items():
        module = model.get_submodule(name)
        placement = module_placement(style, module, "weight")
        if isinstance(placement, Shard) and name not in _vocabularies(problem):
            num_parts = sum(fused_ratios(problem, style))
            sizes[f"the features of {name}.weight"] = module.weight.shape[placement.dim] // num_parts
    return sizes
