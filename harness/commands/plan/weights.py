"""Counts a model's parameters by how a layout divides them among GPUs."""

from collections.abc import Iterable
from typing import NamedTuple

from torch import nn
from torch.distributed.tensor import Shard

from algorithms.parts.tensor_parallel.plan import find_placement, plan_of
from harness.errors import UserError
from harness.problems.base import Problem
from harness.problems.dry_runs import cached_on_problem
from harness.problems.experts.modules import experts_in, sizes_of_experts
from harness.problems.layered import Layered
from harness.problems.outline import shapes_of

_USUALLY_CHOSEN = 2  # experts of a token, if no router has a `top_k`


class Experts(NamedTuple):
    """The routed experts of a model.

    Args:
        per_layer: those of one layer; 1 for a dense model.
        chosen: how many of them take each token.
        layers: the number of layers that have experts.
        names: the names of their parameters.
    """

    per_layer: int = 1
    chosen: int = 0
    layers: int = 0
    names: frozenset[str] = frozenset()


class Count(NamedTuple):
    """Numbers of parameters: `whole` on each GPU of a stage, `split` by tensor parallelism, and those of experts."""

    whole: int = 0
    split: int = 0
    of_experts: int = 0


class LayerWeights(NamedTuple):
    """The parameters of some layers."""

    trainable: Count
    frozen: Count

    @property
    def total(self) -> int:
        """The number of all of them."""
        return sum(self.trainable) + sum(self.frozen)


@cached_on_problem
def experts_of(problem: Problem) -> Experts:
    """Return the routed experts of a problem's model."""
    model = shapes_of(problem)
    if not (modules := experts_in(model)):
        return Experts()
    names = frozenset(name for path, module in modules.items() for name, _ in module.named_parameters(path))
    top_ks = (getattr(module, "top_k", None) for module in model.modules())
    per_token = next((top_k for top_k in top_ks if isinstance(top_k, int)), _USUALLY_CHOSEN)
    return Experts(sizes_of_experts(model).experts, per_token, len(modules), names)


def weights_of(problem: Problem, modules: Iterable[nn.Module]) -> LayerWeights:
    """Count the parameters of modules of `shapes_of(problem)`. A tied one counts once."""
    kinds = _classify_parameters(problem)
    counts = {True: [0, 0, 0], False: [0, 0, 0]}  # the fields of a `Count`, by whether the parameters are trainable
    for parameter in nn.ModuleList(modules).parameters():
        counts[parameter.requires_grad][kinds.get(parameter, 0)] += parameter.numel()
    return LayerWeights(Count(*counts[True]), Count(*counts[False]))


@cached_on_problem
def _classify_parameters(problem: Problem) -> dict[nn.Parameter, int]:
    """Return for each parameter the position of its field in `Count`."""
    model = shapes_of(problem)
    expert_names = experts_of(problem).names
    try:
        plan = plan_of(problem) if isinstance(problem, Layered) else {}
    except UserError:  # layouts with tensor parallelism are refused for it
        plan = {}
    positions = {}
    for name, parameter in model.named_parameters():
        if name in expert_names:
            positions[parameter] = Count._fields.index("of_experts")
        else:
            is_split = isinstance(find_placement(model, plan, name), Shard)
            positions[parameter] = Count._fields.index("split" if is_split else "whole")
    return positions
