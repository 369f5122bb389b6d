"""`problem.loss=model`: the model gets the targets too, and returns its own loss, as Hugging Face models do.

The model gets the targets by name if samples are mappings, and otherwise after the inputs. `label` becomes `labels`, as
in transformers. Many transformers models compute their loss in float32, so splits of a float64 model agree only up to
float32's rounding.

| the model returns | its loss is |
|---|---|
| a scalar | that scalar |
| an output with a key or an attribute `loss` | that entry, whatever else the output has |
| any other tuple, list, mapping or object | the scalar whose autograd graph includes all its other scalars |

A scalar without a gradient, such as an accuracy, does not count. One that only converts another, as a perplexity does,
counts as that other one, and the earlier of the two is the loss. A score that is followed by its negative, as in
`dice, 1 - dice`, is refused, since the graph of `loss, -loss` is the same.
"""

from collections.abc import Callable, Collection, Hashable, Mapping
from dataclasses import fields, is_dataclass
from typing import Any, cast

import torch
from torch import Tensor, nn
from torch.autograd.graph import get_gradient_edge

from harness.errors import UserError
from harness.signatures import read_signature

OWN = "model"
_LINEAR = {"Add", "Sub", "Mul", "Div"}  # as operators of one scalar and a constant
_NEGATING = {"Neg", "Rsub"}

type Scalars = dict[Hashable, Tensor]  # the scalars in a model's outputs, by position or name
type Edge = tuple[Any, int]  # a tensor in the autograd graph: its node, and which of the node's outputs it is
# For the keys of some `Scalars`: the key of the loss, and how many different scalars had a gradient when it was chosen.
type Choices = dict[tuple, tuple[Hashable, int]]


def call_with_targets(model: nn.Module, args: tuple, kwargs: dict[str, Any]) -> Any:
    """Return the outputs of a model that gets its targets too."""
    if "label" in kwargs and "label" not in read_signature(model.forward).parameters:
        kwargs = {"labels" if key == "label" else key: value for key, value in kwargs.items()}
    return model(*args, **kwargs)


def own_loss(model: nn.Module, args: tuple, kwargs: dict[str, Any], choices: Choices | None) -> tuple[Tensor, Any]:
    """Return the loss that a model computes, and its other outputs.

    Args:
        choices: the problem's record of which scalar is the loss. The dry runs fill it, so that a step reads no graph.
            Evaluation has none to read, and compiled code shows none. With None, the first scalar is the loss.
    """
    outputs = call_with_targets(model, args, kwargs)
    if isinstance(outputs, Tensor):
        loss: Any = outputs
    elif isinstance(outputs, Mapping) and "loss" in outputs:
        loss = outputs["loss"]
    elif hasattr(outputs, "loss"):
        loss = outputs.loss
    else:
        loss = _pick_loss(_list_scalars(outputs), choices, lambda: call_with_targets(model, args, kwargs))
        if isinstance(outputs, tuple | list):
            outputs = next((output for output in outputs if isinstance(output, Tensor) and output.dim() > 0), None)
    if not (isinstance(loss, Tensor) and loss.dim() == 0):
        arguments = ", ".join(kwargs) or "the parts of a sample"
        fix = "give the samples `labels`, let the model return a scalar or an output with `loss`, or name a loss"
        raise UserError(f"problem.loss={OWN}, and the model returns no loss for {arguments}: {fix}")
    return loss, outputs


def _list_scalars(outputs: Any) -> Scalars:
    if isinstance(outputs, Mapping):
        entries: Any = outputs.items()
    elif isinstance(outputs, tuple | list):
        entries = zip(getattr(outputs, "_fields", range(len(outputs))), outputs, strict=True)
    elif is_dataclass(outputs):
        entries = [(field.name, getattr(outputs, field.name, None)) for field in fields(outputs)]
    else:
        entries = getattr(outputs, "__dict__", {}).items()
    return {key: value for key, value in entries if isinstance(value, Tensor) and value.dim() == 0}


def _pick_loss(scalars: Scalars, choices: Choices | None, call_again: Callable[[], Any]) -> Tensor | None:
    """Return the loss among the scalars of a model's outputs; None if there are none."""
    if len(scalars) < 2 or choices is None:
        return next(iter(scalars.values()), None)
    keys = tuple(scalars)
    if keys not in choices and not torch.is_grad_enabled():  # the model returns other scalars in eval mode
        with torch.enable_grad():
            _update_choice(_list_scalars(call_again()), choices)
    _update_choice(scalars, choices)
    return scalars[choices[keys][0]]


def _update_choice(scalars: Scalars, choices: Choices) -> None:
    """Choose the loss of new outputs, or of those with more gradients than before, as after a term's warm-up."""
    keys = tuple(scalars)
    differentiable = {key: scalar for key, scalar in scalars.items() if scalar.requires_grad}
    count = len(set(map(id, differentiable.values())))
    if keys in choices and (count <= choices[keys][1] or _hides_graph(differentiable)):
        return
    choices[keys] = (_find_total(differentiable) if differentiable else next(iter(keys), None)), count


def _hides_graph(scalars: Scalars) -> bool:
    """Return whether several scalars are outputs of one node, as those of compiled code are."""
    return len(scalars) > 1 and len({scalar.grad_fn for scalar in scalars.values()}) == 1


def _find_total(scalars: Scalars) -> Hashable:
    """Return the key of the first scalar whose graph includes all the others, and refuse scalars without one."""
    edges: dict[Hashable, Edge] = {key: get_gradient_edge(scalar)[:2] for key, scalar in scalars.items()}
    origins = {key: _find_origin(edge, edges.values()) for key, edge in edges.items()}
    for key, origin in origins.items():
        if _collect_edges(origin).issuperset(origins.values()):
            _refuse_negative(key, edges)
            return key
    names = [_name_output(key) for key in scalars]
    cause = f"the model returns the scalars {', '.join(names)}, none of which includes all the others"
    fix = f"return their sum too, as in `loss = {' + '.join(names)}`, or `.detach()` those that are not to be minimised"
    raise UserError(f"problem.loss={OWN}, and {cause}: {fix}")


def _refuse_negative(key: Hashable, edges: dict[Hashable, Edge]) -> None:
    """Refuse outputs in which another scalar is computed as the negative of the one with this key."""
    for other, edge in edges.items():
        chain = _list_conversions(edge)
        if edges[key] not in chain:
            continue
        nodes = [node for node, _ in chain[: chain.index(edges[key])]]
        is_linear = all(_name_operator(node) in _LINEAR | _NEGATING for node in nodes)
        if is_linear and any(map(_changes_sign, nodes)):
            cause = f"the model returns both {_name_output(key)} and its negative {_name_output(other)}"
            raise UserError(f"problem.loss={OWN}, and {cause}: `.detach()` the one that is not to be minimised")


def _changes_sign(node: Any) -> bool:
    """Return whether a linear operator negates its scalar, or scales it by a negative number."""
    factor = getattr(node, "_saved_other", None)  # autograd keeps a number of Python as a tensor on the CPU
    # Unlike `item`, `tolist` reads it in a dry run with fake tensors too.
    is_negative = type(factor) is Tensor and factor.is_cpu and cast(float, factor.tolist()) < 0
    return is_negative or _name_operator(node) in _NEGATING


def _name_output(key: Hashable) -> str:
    return f"outputs[{key}]" if isinstance(key, int) else str(key)


def _name_operator(node: Any) -> str:
    return node.name().partition("Backward")[0]


def _find_origin(edge: Edge, returned: Collection[Edge]) -> Edge:
    """Return the scalar that another only converts, as `loss.exp()` and `loss / 2` do; itself if there is none.

    A weighted sum converts nothing, since its other term may get a gradient later. But `(mse + 1e-8).log10()` does.
    """
    chain = _list_conversions(edge)
    operators: list[str] = []
    for node, number in chain[:-1]:
        if operators and (node, number) in returned:
            break
        operators.append(_name_operator(node))
    is_sum = {"Add", "Sub"} & set(operators) and _LINEAR.issuperset(operators)
    return edge if is_sum else chain[-1]


def _list_conversions(edge: Edge) -> list[Edge]:
    """Return a scalar, the one from which it is computed, and so on, while each has no other source of gradients."""
    chain = [edge]
    while True:
        node = chain[-1][0]
        sources = _list_sources(node)
        if len(sources) != 1 or len(node._input_metadata) != 1:
            return chain
        source, number = sources[0]
        if source._input_metadata[number].is_nested_tensor or source._input_metadata[number].shape:
            return chain
        chain.append(sources[0])


def _collect_edges(root: Edge) -> set[Edge]:
    edges = {root}
    pending = [root]
    while pending:
        sources = set(_list_sources(pending.pop()[0])) - edges
        edges |= sources
        pending += sources
    return edges


def _list_sources(node: Any) -> list[Edge]:
    return [(source, number) for source, number in node.next_functions if source is not None]
