"""Checks by dry runs that a model can be computed layer by layer, and cut into the stages of a pipeline."""

from collections import Counter
from collections.abc import Sequence
from itertools import accumulate
from typing import Any

import torch
from torch import nn

from algorithms.parts.optimizers.built_in import Optimizer
from algorithms.parts.pipeline.stages import count_costs, find_holders, find_units, split_into_stages
from algorithms.parts.split_models.checks import check_splittable
from algorithms.parts.split_models.trace import ForwardTrace, trace_of
from harness.errors import Unfit, UserError
from harness.inspection.gradients import backward_without_memory
from harness.problems.base import Problem
from harness.problems.dry_runs import cached_on_problem, dry_run_model, first_samples
from harness.problems.layered import Layered
from harness.problems.outline import model_to_look_at, outlines, shapes_of
from harness.problems.structure.chain import chain_of, decoder_of, is_chain
from harness.state.parameters import trainable
from harness.state.random_streams import forked_generators

_UNCUT = "use algorithm=fsdp"  # the advice for a model that a pipeline cannot cut
_DOES_MORE = "its `forward`, or the problem's `loss`, does more than call one layer after the other"
_VIEWS = ("Alias", "Slice", "View", "UnsafeView")  # the autograd nodes that `_count_operators` ignores


@cached_on_problem
def why_no_chain(problem: Problem) -> str:
    """Return why the model cannot be run as a chain of layers that each pass on one tensor; "" if it can."""
    if not isinstance(problem, Layered) or not is_chain(model := shapes_of(problem)):
        return "it is not a chain of layers"
    if problem.is_fake:
        return "" if type(model) is nn.Sequential or _chain_has_the_graph(problem) else _DOES_MORE
    try:
        if len(problem.layout(first_samples(problem))) != 2:
            return "a sample is not one input and one target"
    except Unfit:
        return "its batches are not tensors of one shape"
    may_do_more = problem.has_own_loss or _has_own_forward(model)  # a user's code runs around the layers
    if isinstance(model, nn.Sequential) and (reason := _explain_coupled_layers(model, trace_of(problem), may_do_more)):
        return reason
    needs_comparison = may_do_more or type(model) is not nn.Sequential
    if needs_comparison and not _chain_gives_the_loss(problem.without_chunks()):
        return _DOES_MORE
    for end in accumulate(map(len, find_units(chain_of(model)))):  # a stage may end with layer `end - 1`
        if outlines(problem, samples=2)[end - 1].dtype is None:  # only a single tensor has a dtype
            return f"its layer {end - 1} does not return one tensor"
    return ""


def check_chain(problem: Layered, optimizer: Optimizer, num_workers: int, autocast: str | None) -> None:
    """Refuse a model or an optimizer that a pipeline would treat differently than one process does."""
    check_splittable(problem)
    if reason := why_no_chain(problem):
        raise UserError(f"a pipeline cannot cut this model, because {reason}: change that, or {_UNCUT}")
    for site, term in problem.loss_terms.counted.items():
        if term.is_injected:  # the model adds this term's gradient itself, in the backward pass
            where = f"the auxiliary loss in {site.file} line {site.line}"
            raise UserError(f"{where} is not a mean over samples, and a pipeline stage cannot weight it: {_UNCUT}")
    if not optimizer.is_plain and (name := _cut_off_parameter(problem, problem.opened_layers)):
        reason = "a later layer detaches its input, which a pipeline stage cannot distinguish from a zero gradient"
        raise UserError(f"the parameter {name} gets no gradient because {reason}: freeze it, or {_UNCUT}")
    if autocast:
        outlines(problem, samples=2, autocast=autocast)  # compute the cached shapes while the data are on the CPU


def check_cuts(problem: Layered, balance: str, samples: int, num_stages: int, no_ties: str = "") -> None:
    """Refuse a split in which several stages would update the same buffer, or share a parameter despite `no_ties`.

    Args:
        no_ties: why stages may not share a trainable parameter, and the fix; "" if they may.
    """
    changed = trace_of(problem).changed_buffers
    if num_stages == 1 or not (changed or no_ties):
        return
    model = model_to_look_at(problem)
    chain = chain_of(model, opened=problem.opened_layers)
    units = find_units(chain)
    stages: Sequence[nn.Module] = units
    if balance != "measured":  # with measured costs, a stage may end after any unit
        stages = split_into_stages(chain, num_stages, count_costs(units, balance, problem, samples))
    held_by = find_holders(stages)
    for name in changed:
        if len(held_by.get(model.get_buffer(name), ())) > 1:
            raise UserError(f"several pipeline stages would update the buffer {name}: give each its own, or {_UNCUT}")
    for name, parameter in trainable(model).items():
        if no_ties and len(held_by.get(parameter, ())) > 1:
            raise UserError(f"the parameter {name} is tied across pipeline stages, {no_ties}")


@cached_on_problem
def _cut_off_parameter(problem: Layered, opened: frozenset[str]) -> str:
    """Return a trainable parameter that gets no gradient because a later layer detaches its input; "" if none does."""
    if not problem.traits.unused:  # the parameters that got no gradient in a dry run
        return ""
    with dry_run_model(problem) as model:
        outputs, targets = problem.gather(first_samples(problem))
        boundaries = []
        for unit in find_units(chain_of(model, outputs.shape[1:], opened)):
            outputs = unit(outputs.clone())
            if outputs.requires_grad:
                outputs.retain_grad()
                boundaries.append((unit, outputs))
        backward_without_memory(model, [problem.objective(outputs, targets)])
    detached_units = [unit for unit, output in boundaries if output.grad is None]
    cut_off = {parameter for unit in detached_units for parameter in unit.parameters()}
    return next((name for name in problem.traits.unused if model.get_parameter(name) in cut_off), "")


def _has_own_forward(model: nn.Module) -> bool:
    return type(model).forward is not nn.Sequential.forward or bool(model._forward_hooks or model._forward_pre_hooks)


def _explain_coupled_layers(model: nn.Sequential, trace: ForwardTrace, has_own_code: bool) -> str:
    """Return why the layers of a model depend on more than each other's outputs; "" if they do not."""
    if loose_names := [name for name, _ in model.named_parameters(recurse=False)]:
        return f"the parameter {loose_names[0]} is in none of its layers"
    # A stack lists the modules that were running when a parameter was read: the model, one of its layers, and so on.
    # So `stack[1]` is the layer that read it, and `trace.layers[name]` has the layers that contain it.
    for name, stacks in trace.readers.items():
        if any(len(stack) < 2 or stack[1] not in trace.layers[name] for stack in stacks):
            return f"the parameter {name} is read outside of its layer"
    # `trace.counts` has the modules that change a Python number, such as a step counter. "" names the model itself.
    counts_or_branches = "" in trace.counts or ("",) in trace.branches
    if counts_or_branches or (trace.counts and has_own_code):
        return "it counts its passes or branches, so its `forward` or the loss may later do more than call its layers"
    leaky = [name for name, _ in model.named_children() if name in trace.leaky]
    return f"an activation of its layer {leaky[0]} is used without being returned" if leaky else ""


def _chain_has_the_graph(problem: Layered) -> bool:
    """Return whether the chain and the model record the same autograd operators. Fake losses cannot be compared."""
    with dry_run_model(problem) as model:
        inputs = problem.gather(first_samples(problem))[0]  # the second entry has the targets
        if decoder := decoder_of(model):  # skip all blocks but the first: the chain calls them just as the model does
            for block in list(decoder.blocks)[1:]:
                block.forward = lambda hidden, *_, **__: hidden
        whole = model(inputs)
        model_operators = _count_operators(getattr(whole, "logits", whole))
        return model_operators == _count_operators(chain_of(model, inputs.shape[1:])(inputs))


def _count_operators(output: torch.Tensor) -> Counter[str]:
    nodes = [output.grad_fn] if output.grad_fn else []
    visited = set(nodes)
    for node in nodes:  # the list grows until it has the whole graph
        earlier = {parent for parent, _ in node.next_functions if parent is not None} - visited
        nodes += earlier
        visited |= earlier
    return Counter(node.name() for node in nodes if not node.name().startswith(_VIEWS))


def _chain_gives_the_loss(problem: Layered) -> bool:
    """Return whether the chain gives the model's outputs and loss. Both round alike, so 4 eps is tolerance enough."""
    model_outputs: list[Any] = []
    with dry_run_model(problem, needs_values=True) as model, forked_generators(0), torch.no_grad():
        model.register_forward_hook(lambda _, args, output: model_outputs.append(getattr(output, "logits", output)))
        samples = first_samples(problem)
        loss = problem.loss(model, samples)
    with dry_run_model(problem, needs_values=True) as model, forked_generators(0), torch.no_grad():
        outputs, targets = problem.gather(samples)
        try:
            for layer in chain_of(model, outputs.shape[1:]):
                outputs = layer(outputs)
            pairs = [(problem.objective(outputs, targets), loss)]  # each pair is (the chain's result, the model's)
            pairs += [(outputs, model_output) for model_output in model_outputs]
            # The loss of samples without labels is nan, which must count as equal on both sides.
            pairs = [(got.nan_to_num(), want.nan_to_num()) for got, want in pairs]
            return all((got - want).norm() <= 4 * torch.finfo(want.dtype).eps * want.norm() for got, want in pairs)
        except TypeError, RuntimeError, AttributeError:  # the layers do not fit together without the model's code
            return False
