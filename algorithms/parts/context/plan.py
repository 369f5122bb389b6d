"""Decides which modules of a model see only a rank's positions. There are two ways:

    tokens   Inputs and targets are cut, so that all layers and the loss see only a rank's positions. That needs a model
             whose layers outside of its blocks are known, and a loss that is a mean over all tokens.
    blocks   The input of the first block is cut, and the output of the last one is gathered. All ranks compute what
             comes before and after on whole sequences, so positions, masks and the loss may be anything.

In both ways, gradients are averaged over the ranks as in data parallelism.

The built-in transformers take the first way, and so do Hugging Face decoders that can run as a chain of layers. In the
second way the logits take as much memory as without context parallelism, and sequence parallelism is off.
"""

from typing import NamedTuple, NoReturn

from torch import nn

from algorithms.parts.pipeline.chain_checks import why_no_chain
from algorithms.parts.split_models.trace import ForwardTrace, record_trace, trace_of
from harness.errors import UserError
from harness.problems.base import Problem
from harness.problems.dry_runs import cached_on_problem, dry_run_model
from harness.problems.outline import shapes_of
from harness.problems.structure.chain import decoder_of
from harness.problems.structure.decoders import decoder_names
from harness.problems.tokens.next_token import LanguageModel, NextToken
from harness.problems.tokens.transformer_layers import Block, Head


class ContextRefused(UserError):
    """Context parallelism cannot split this model.

    Attributes:
        needs: what the model lacks.
        fix: how to change the model; "" if no way is known.
    """

    needs: str
    fix: str


def refuse_context(needs: str, fix: str = "", field: str = "algorithm.mesh.context") -> NoReturn:
    """Raise `ContextRefused`. Cached dry runs do not know the setting's name, so `check_context` adds `field` later."""
    ways = f"{fix}, or set {field}=1" if fix else f"set {field}=1"
    error = ContextRefused(f"{field} needs {needs}: {ways}")
    error.needs = needs
    error.fix = fix
    raise error from None


_BUILT_IN = nn.Embedding, Block, Head


class ContextPlan(NamedTuple):
    """How context parallelism splits a model.

    Args:
        blocks: the names of the successive modules in which attention is replaced.
        cuts_tokens: True if inputs and targets are split ("tokens" above); False if only the blocks are ("blocks").
    """

    blocks: tuple[str, ...]
    cuts_tokens: bool


def is_built_in(problem: Problem) -> bool:
    """Return whether the model is the built-in transformer, which needs no dry run."""
    if not isinstance(problem, LanguageModel) or type(model := shapes_of(problem)) is not nn.Sequential:
        return False
    return type(problem).build_model is LanguageModel.build_model and all(type(layer) in _BUILT_IN for layer in model)


@cached_on_problem
def context_plan(problem: Problem) -> ContextPlan:
    """Return the plan of a problem's model. Refuse a model without blocks that call `scaled_dot_product_attention`."""
    model = shapes_of(problem)
    if is_built_in(problem):
        names = tuple(name for name, layer in model.named_children() if isinstance(layer, Block))
        return ContextPlan(names, _is_mean_of_tokens(problem))
    trace = trace_of(problem)  # a stack in a trace lists the running modules, outermost first; "" is the model itself
    if not trace.called:  # a fake `nn.Sequential` is not traced
        with dry_run_model(problem) as dry_model:
            trace = record_trace(problem, dry_model)
    attending = {stack[-1] for stack in trace.attends if stack and stack[-1] != ""}  # submodules that call attention
    if not attending:
        needs = "blocks that call torch's scaled_dot_product_attention"
        refuse_context(f"{needs}, and this model has none")
    decoder = decoder_names(model) if decoder_of(model) else None
    names = tuple(decoder.blocks) if decoder else _find_attending_blocks(attending, model, trace)
    if problem.is_fake and hasattr(model, "base_model"):  # Hugging Face models have this attribute
        for name in names:  # a block without attention may mix positions, and only a dry run with values can tell
            if not any(name in stack for stack in trace.attends):
                needs = "scaled_dot_product_attention in every block of a prediction"
                refuse_context(f"{needs}, and {name} does not call it")
    cuts_tokens = bool(decoder) and _is_mean_of_tokens(problem) and not why_no_chain(problem)
    return ContextPlan(names, cuts_tokens)


def _is_mean_of_tokens(problem: Problem) -> bool:
    """Return whether the loss is the cross entropy of tokens, none of which is ignored."""
    if not isinstance(problem, NextToken) or type(problem).objective is not NextToken.objective:
        return False
    return not (problem.has_own_loss or problem.may_augment or problem.loss_terms.is_weighted)


def _find_attending_blocks(attending: set[str], model: nn.Module, trace: ForwardTrace) -> tuple[str, ...]:
    """Return the blocks from the first to the last with attention, in the innermost module that holds all attention.

    If the modules in `attending` are "layers.1.attn" and "layers.3.attn", the blocks are "layers.1" to "layers.3".
    """
    path = min(attending).split(".")  # any of them would do, since only their common ancestors count
    ancestors = [".".join(path[:depth]) for depth in reversed(range(len(path)))]  # innermost first, and "" last
    common = [name for name in ancestors if not name or all(attender.startswith(f"{name}.") for attender in attending)]
    lists = [name for name in common if isinstance(model.get_submodule(name), nn.ModuleList | nn.Sequential)]
    # The parent of a single attending module may be its block, and not the list of blocks. So prefer a list then.
    parent = lists[0] if lists and len(attending) == 1 else common[0]
    called = [name for name in trace.called if name and name.rpartition(".")[0] == parent]  # its children, as they ran
    indices = []  # of the called blocks that hold attention
    for index, name in enumerate(called):
        if any(f"{attender}.".startswith(f"{name}.") for attender in attending):
            indices.append(index)
    if not indices:
        needs = f"blocks that are called, and {min(attending)} lies in none"
        refuse_context(needs, fix="keep the blocks in one nn.ModuleList")
    return tuple(called[indices[0] : indices[-1] + 1])
