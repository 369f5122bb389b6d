"""Compiles each block of a split model, as torchtitan does (Liang et al., arXiv:2410.06511), and its loss.

A technique that communicates or keeps state has replaced a module's `forward`, or added a hook. These run eagerly
between the compiled graphs, so a compiled run sends the same messages as an eager or a simulated one.

A worker's clock stands still while it compiles, and while it waits for another worker that compiles.
"""

from collections.abc import Iterable

import torch
from torch import nn

from algorithms.parts.fsdp.blocks import find_blocks
from algorithms.parts.parallelize.settings import Parallelism
from algorithms.parts.tensor_parallel.plan import shards_loss
from harness.core.declarations.preflight import WHOLE_STEP
from harness.core.worker.compiler import Compiler
from harness.problems.base import Problem
from harness.problems.experts.modules import experts_in
from harness.problems.outline import model_to_look_at
from harness.problems.tokens.chunked_head import CHUNKED
from harness.problems.tokens.next_token import NextToken
from harness.state.compiled import is_compiled


def explain_eager_blocks(problem: Problem, settings: Parallelism) -> str:
    """Return why no block is compiled, in words that continue "the whole step ..."; "" if there is no reason."""
    schedule = settings.pipeline_schedule
    if settings.sizes.context > 1:  # context parallelism must intercept each call of attention
        return "under context parallelism"
    # A zero-bubble schedule computes input and weight gradients apart, but a compiled backward pass is one piece.
    if settings.sizes.pipeline > 1 and schedule and schedule.delays_weights:
        return "under a zero-bubble schedule"
    if not problem.is_fake and problem.loss_terms.is_weighted and problem.loss_terms.in_model:
        return "of a model that computes terms of its loss"  # weighting the terms needs to watch torch's functions
    if not problem.is_fake and problem.traits.differentiates:  # compiled graphs give only first derivatives, once
        return "of a model whose loss computes derivatives"
    if not problem.is_fake and settings.sizes.pipeline == 1 and _has_only_chunked_blocks(problem):
        return "of a model that cannot be divided from its chunked loss"
    return ""


def _has_only_chunked_blocks(problem: Problem) -> bool:
    if not (isinstance(problem, NextToken) and problem.has_chunked_loss):
        return False
    _, blocks = find_blocks(model_to_look_at(problem), problem)
    return all(map(_computes_chunked_loss, blocks))


def _computes_chunked_loss(block: nn.Module) -> bool:
    """Return whether a block has the output layer, marked by `CHUNKED` to return losses in place of all logits."""
    return any(CHUNKED in vars(module) for module in block.modules())


def can_compile_loss(problem: Problem, settings: Parallelism) -> bool:
    """Return whether the loss is a language model's, over whole logits, with labels that need not be counted."""
    if not isinstance(problem, NextToken) or problem.has_own_loss or problem.has_chunked_loss:
        return False
    is_sharded = settings.sizes.tensor > 1 and shards_loss(problem)
    return not (is_sharded or problem.loss_terms.is_weighted or problem.loss_terms.may_ignore)


def list_eager_parts(problem: Problem, settings: Parallelism) -> list[str]:
    """Return the parts of a step that a simulation with `fused` times as fused kernels, but that run eagerly."""
    reason = explain_eager_blocks(problem, settings)
    if reason:
        return [f"{WHOLE_STEP} {reason}"]
    fuses_all = settings.fused is True  # as opposed to "partial"
    parts = {  # each value is true if that part is priced as fused, and runs eagerly
        "the casts to float8": settings.float8,
        "the experts": fuses_all and experts_in(model_to_look_at(problem)),
        "the loss": fuses_all and not can_compile_loss(problem, settings),
        "the accumulation of gradients": fuses_all,
        "the optimizer": True,
    }
    return [name for name, is_eager in parts.items() if is_eager]


def compile_blocks_(blocks: Iterable[nn.Module], compiler: Compiler) -> None:
    """Compile the `forward` of each block. Call it after layers are split, and before blocks are checkpointed."""
    for unit in blocks:
        block = unit[0] if type(unit) is nn.Sequential and len(unit) == 1 else unit  # unwraps a single layer
        # A technique that replaces `forward` sets it on the instance, so it shows in `vars`. Such modules stay eager.
        if "forward" in vars(block) or is_compiled(block) or _computes_chunked_loss(block):
            continue
        experts = experts_in(block).values()  # experts stay eager too, since their shapes depend on the routing
        for module in block.modules():
            if "forward" in vars(module) or module in experts:
                module.forward = torch.compiler.disable(module.forward)
        block.forward = compiler.compile(block.forward)


def keep_hooks_eager_(model: nn.Module) -> None:
    """Keep the forward hooks of all modules out of compiled graphs."""
    for module in model.modules():
        for hooks in (module._forward_pre_hooks, module._forward_hooks):
            hooks.update({key: torch.compiler.disable(hook) for key, hook in hooks.items()})
