"""Finds and defines routed experts: modules with the interface that transformers uses for its own experts.

Such a module stacks the weights of its experts along their first dimension. Its `forward` takes tokens of shape
(tokens, width), and the indices and the weights of the experts that a router has chosen, (tokens, choices) each.
"""

from math import gcd
from typing import Any, NamedTuple

import torch
from torch import nn
from torch.nn.functional import silu

_INTERFACE = ("num_experts", "has_gate", "has_bias", "is_transposed")


class RoutedExperts(nn.Module):
    """Feed-forward experts with SwiGLU; each token goes through a few (Shazeer et al., ICLR 2017, equation 1).

    A model of your own that has this module can be simulated with fake tensors, and trained with
    `algorithm.mesh.expert`.

    >>> weights, chosen = torch.randn(5, 4).softmax(1).topk(2)
    >>> RoutedExperts(num_experts=4, width=8, hidden=16)(torch.randn(5, 8), chosen, weights).shape
    torch.Size([5, 8])
    """

    has_gate = True  # the first layer is `gate_up_proj`, and not `up_proj`
    has_bias = False
    is_transposed = False  # each matrix has the shape (outputs, inputs)

    def __init__(self, num_experts: int, width: int, hidden: int) -> None:
        super().__init__()
        self.num_experts = num_experts
        self.act_fn = silu
        self.gate_up_proj = nn.Parameter(torch.randn(num_experts, 2 * hidden, width) * width**-0.5)
        self.down_proj = nn.Parameter(torch.randn(num_experts, width, hidden) * hidden**-0.5)

    def forward(self, tokens: torch.Tensor, chosen: torch.Tensor, weights: torch.Tensor) -> torch.Tensor:
        """Return the weighted sum of each token's expert outputs, shape (tokens, width)."""
        total = torch.zeros_like(tokens)
        for expert, (gate_up_weight, down_weight) in enumerate(zip(self.gate_up_proj, self.down_proj, strict=True)):
            rows, choices = torch.where(chosen == expert)
            gate, up = (tokens[rows] @ gate_up_weight.T).chunk(2, -1)
            term = (self.act_fn(gate) * up) @ down_weight.T * weights[rows, choices, None]
            total = total.index_add(0, rows, term.to(total.dtype))
        return total


class ExpertSizes(NamedTuple):
    """The sizes of a model's routed experts; zeros if it has none.

    Args:
        experts: the number of experts per layer; if layers differ, the greatest common divisor.
        layers: the number of layers that have experts.
        parameters: the number of parameters of all experts of all layers.
    """

    experts: int
    layers: int
    parameters: int


def experts_in(model: nn.Module) -> dict[str, Any]:
    """Return the modules of routed experts in a model, by name."""
    return {name: module for name, module in model.named_modules() if are_experts(module)}


def are_experts(module: Any) -> bool:
    """Return whether a module has routed experts, each of which is two linear layers around an activation."""
    if module._parameters.get("down_proj") is None or not all(hasattr(module, name) for name in _INTERFACE):
        return False
    up_name = "gate_up_proj" if module.has_gate else "up_proj"
    names = {up_name, "down_proj"}
    if module.has_bias:
        names |= {f"{up_name}_bias", "down_proj_bias"}
    is_plain = not getattr(module, "has_post_expert_norm", False) and not getattr(module, "zero_expert_num", 0)
    return is_plain and names == {name for name, _ in module.named_parameters()}


def is_divided(module: Any) -> bool:
    """Return whether a module has routed experts, of which this worker holds only some."""
    return are_experts(module) and len(module.down_proj) < module.num_experts


def notes_of_even_load(model: nn.Module) -> list[str]:
    """Return a note that a prediction assumes an even load on the model's experts."""
    unless = "unless algorithm.expert_skew gives the busiest worker more tokens"
    return [f"fake tensors are not routed, so experts are evenly loaded, {unless}"] if experts_in(model) else []


def sizes_of_experts(model: nn.Module) -> ExpertSizes:
    """Return the sizes of the routed experts of a model that is not split."""
    modules = experts_in(model).values()
    parameters = sum(parameter.numel() for module in modules for parameter in module.parameters())
    return ExpertSizes(gcd(*(module.num_experts for module in modules)), len(modules), parameters)
