"""Chooses the blocks of a model: the modules that FSDP gathers one at a time, and that are checkpointed.

All ranks must call the same blocks in the same order, and a block's parameters exist only while it runs. Parameters
outside of all blocks belong to the root, and stay gathered during the whole forward and backward pass.

The blocks are the elements of the outermost `nn.Sequential` and `nn.ModuleList` containers, and the modules next to
those containers. A module stays in the root if it is never called, shares a parameter with another block, has its
weight read from outside, or keeps an auxiliary loss in an attribute.

Inside a block, ranks may take different paths. If code outside of all blocks reads a tensor's values or draws random
numbers in Python, the whole model is the root. Moving that decision into the block that it skips avoids this.
"""

from collections import Counter
from collections.abc import Iterator, Sequence

import torch
from torch import nn

from algorithms.parts.pipeline.chain_checks import why_no_chain
from algorithms.parts.pipeline.stages import find_units
from algorithms.parts.split_models.trace import ForwardTrace, trace_of
from harness.problems.base import Problem
from harness.problems.dry_runs import cached_on_problem
from harness.problems.layered import Layered
from harness.problems.outline import model_to_look_at
from harness.problems.tokens.chunked_head import mark_head_
from harness.state.compiled import is_compiled

_CONTAINERS = (nn.ModuleList, nn.Sequential)


def find_blocks(model: nn.Module, problem: Problem) -> tuple[nn.Module, list[nn.Module]]:
    """Return the module to call in place of the model, and its blocks in the order in which they run."""
    mark_head_(problem, model)  # marks the output layer if it computes a chunked loss, which is not checkpointed
    only_called = isinstance(problem, Layered) and not problem.has_own_loss  # the loss does nothing else with the model
    if only_called and type(model) is nn.Sequential and not is_compiled(model) and not why_no_chain(problem):
        grouped = nn.Sequential(*find_units(model))
        return grouped, list(grouped)
    trace = trace_of(problem)  # a stack in a trace lists the running modules, outermost first
    names = set(_find_block_names(model, "", trace))
    if any(names.isdisjoint(stack) for stack in trace.branches):  # code outside of all blocks may choose a path
        return model, []
    return model, [model.get_submodule(name) for name in sorted(names, key=trace.called.index)]


@cached_on_problem
def notes_of_blocks(problem: Problem) -> list[str]:
    """Return a warning if a model's control flow prevents dividing it into blocks."""
    if problem.is_fake:
        return []
    trace = trace_of(problem)
    model = model_to_look_at(problem)
    _, blocks = find_blocks(model, problem)
    if blocks or not trace.branches or not list(model.children()):
        return []
    outermost = min(trace.branches, key=len)  # a stack of module names, which may be empty
    branching = outermost[-1] if outermost and outermost[-1] else "the loss or the model's `forward`"
    effect = "ranks may call different modules: the model is gathered all at once, and nothing is checkpointed"
    return [f"{branching} reads tensor values or random numbers in Python, so {effect}"]


def check_repeated_blocks(problem: Problem, min_block_parameters: int) -> None:
    """Refuse a block that runs in a reentrant checkpoint, and again later. FSDP would give it a wrong gradient.

    Checkpoints inside a block, and parameters of the root, are not affected.
    """
    if not problem.traits.revisited:  # the parameters that get several gradients in one pass
        return
    model = model_to_look_at(problem)
    root, blocks = find_blocks(model, problem)
    sharded = find_untied_blocks(blocks, root)
    for name in sorted(trace_of(problem).repeated):  # the modules that ran without autograd, and then again
        module = model.get_submodule(name)
        parameters = dict(module.named_parameters(name))
        if module in sharded and sum(map(torch.numel, parameters.values())) >= min_block_parameters:
            problem.traits.refuse_revisited(parameters, "FSDP")


def find_untied_blocks(blocks: Sequence[nn.Module], root: nn.Module) -> list[nn.Module]:
    """Return the blocks that share no parameter with the rest of the root."""
    in_root = _count_registrations(root)  # a tied parameter is registered more often in the root than in its block
    return [block for block in blocks if all(in_root[key] == n for key, n in _count_registrations(block).items())]


def _count_registrations(module: nn.Module) -> Counter[int]:
    return Counter(id(parameter) for _, parameter in module.named_parameters(remove_duplicate=False))


def _find_block_names(module: nn.Module, prefix: str, trace: ForwardTrace) -> Iterator[str]:
    """Yield the names of the elements of the outermost module lists, and of the lists' sibling modules."""
    for key, child in module.named_children():
        name = prefix + key
        if next(child.parameters(), None) is None:
            continue
        # Descend into a child that holds a list of blocks, unless the child is an element of a list itself. If its own
        # code may choose a path, keep it whole, since ranks might call different modules inside of it.
        has_list = not isinstance(module, _CONTAINERS) and any(isinstance(sub, _CONTAINERS) for sub in child.modules())
        chooses_path = any(stack and stack[-1] == name for stack in trace.branches)
        if (chooses_path or not has_list) and _is_self_contained(child, name, trace):
            yield name
        else:
            yield from _find_block_names(child, f"{name}.", trace)


def _is_self_contained(module: nn.Module, name: str, trace: ForwardTrace) -> bool:
    """Return whether a module is called, keeps no result for later, and is the only reader of its parameters."""
    stacks = [stack for key, _ in module.named_parameters(name) for stack in trace.readers.get(key, ())]
    is_only_reader = all(name in stack for stack in stacks)
    return name in trace.called and name not in trace.leaky and is_only_reader
