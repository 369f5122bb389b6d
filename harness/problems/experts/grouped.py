"""Computes the experts that a module holds as two grouped matmuls (MegaBlocks: Gale et al., MLSys 2023).

No token is dropped. As in Megatron-LM, the router's weights multiply the activations before the second matmul, so that
the backward pass does not need the experts' outputs. With fake tensors, all experts get equally many rows.
"""

from functools import partial
from math import prod
from typing import Any, override

import torch
from torch import nn
from torch.nn.functional import grouped_mm
from torch.utils.checkpoint import checkpoint

from harness.environment.torch_private import FakeTensor
from harness.problems.experts.modules import are_experts
from harness.problems.experts.rows import added_up, copied, sorted_choices

_ALIGNED_BYTES = 16  # torch's grouped matmul needs rows of a multiple of this length


def _grouped_flops(left: torch.Size, right: torch.Size, *_: Any, **__: Any) -> int:
    return 2 * prod(left) * right[-1]


GROUPED_FLOPS = {torch.ops.aten._grouped_mm: _grouped_flops}  # a flop formula that torch's flop counter lacks


def has_values(tensor: torch.Tensor) -> bool:
    """Return whether a tensor's values can be read."""
    return not (isinstance(tensor, FakeTensor) or tensor.is_meta)


def load_evenly_(model: nn.Module) -> nn.Module:
    """Give the routed experts of a fake model an even load, so that their shapes do not depend on routing."""
    for module in filter(are_experts, model.modules()):
        module.forward = partial(_forward_all_choices, module)
    return model


def _forward_all_choices(
    module: Any, tokens: torch.Tensor, expert_ids: torch.Tensor, weights: torch.Tensor
) -> torch.Tensor:
    return through_experts(module, tokens, expert_ids, weights, expert_ids.numel())


def through_experts(
    module: Any, tokens: torch.Tensor, chosen: torch.Tensor, weights: torch.Tensor, expected_rows: float
) -> torch.Tensor:
    """Return each token's weighted sum over its experts that this module holds, shape (tokens, width).

    Args:
        chosen: the indices of the chosen experts, relative to this module's first one, shape (tokens, choices). Indices
            outside the module are skipped.
        expected_rows: with fake tensors, the number of choices that fall on this worker's experts.
    """
    num_local = len(module.down_proj)  # the number of experts that this module holds
    experts = chosen.masked_fill((chosen < 0) | (chosen >= num_local), num_local)  # skipped choices are sorted last
    order, counts = sorted_choices(experts, num_local)
    num_rows = int(counts.sum()) if has_values(tokens) else num_local * max(1, round(expected_rows / num_local))
    order = first_of(order, num_rows)  # each choice that is not skipped becomes a row; rows are sorted by expert
    sources = order // chosen.shape[1]  # the token of each row
    linear = partial(_multiply_by_experts, module, counts.cumsum(0, dtype=torch.int32))
    experts = experts.flatten()[order]  # the expert of each row
    up_name = "gate_up_proj" if module.has_gate else "up_proj"
    inner = linear(up_name, copied(tokens, sources))  # the first matmul, before its bias and activation
    factors = copied(weights.flatten(), order)[:, None].to(inner.dtype)  # the router's weight of each row
    activate = partial(_activate_and_weight, module, getattr(module, f"{up_name}_bias") if module.has_bias else None)
    if _has_own_gate(module):  # each step of the gate would save a tensor, where a fused kernel saves only its input
        activate = partial(checkpoint, activate, use_reentrant=False, preserve_rng_state=False)
    rows = linear("down_proj", activate(inner, experts, factors))
    if module.has_bias:
        rows = _add_bias(rows, module.down_proj_bias, experts, factors)
    return added_up(rows.to(tokens.dtype), sources, len(tokens))


def first_of(order: torch.Tensor, count: int) -> torch.Tensor:
    """Return the first `count` indices of an order. With fake tensors, `count` may exceed its length."""
    return order[:count] if count <= len(order) else order.new_zeros(count)


def has_grouped_matmul(weight: torch.Tensor) -> bool:
    """Return whether torch's grouped matmul supports these stacked matrices, which must not be fake."""
    is_aligned = not any(size * weight.itemsize % _ALIGNED_BYTES for size in weight.shape[1:])
    return is_aligned and weight.dtype != torch.float64


def _has_own_gate(module: Any) -> bool:
    return hasattr(module, "_apply_gate") and module._apply_gate.__name__ != "_default_apply_gate"


def _activate_and_weight(
    module: Any, biases: torch.Tensor | None, inner: torch.Tensor, experts: torch.Tensor, factors: torch.Tensor
) -> torch.Tensor:
    inner = inner if biases is None else _add_bias(inner, biases, experts)
    if not module.has_gate:
        return module.act_fn(inner) * factors
    if _has_own_gate(module):
        return module._apply_gate(inner) * factors
    gate, up = inner.chunk(2, -1)
    return module.act_fn(gate) * (up * factors)  # in this order a fused kernel saves only its inputs


def _add_bias(
    rows: torch.Tensor, biases: torch.Tensor, experts: torch.Tensor, factors: torch.Tensor | None = None
) -> torch.Tensor:
    """Add to each row its expert's bias, times the row's factor if given. Fake rows fall evenly on the experts."""
    if has_values(rows):
        terms = biases[experts].to(rows.dtype)
        return rows + (terms if factors is None else terms * factors)
    terms = biases[:, None].to(rows.dtype)  # a fused kernel does not copy the biases
    by_expert = (len(biases), -1)
    terms = terms if factors is None else terms * factors.unflatten(0, by_expert)
    return (rows.unflatten(0, by_expert) + terms).flatten(0, 1)


def _multiply_by_experts(module: Any, ends: torch.Tensor, name: str, rows: torch.Tensor) -> torch.Tensor:
    """Multiply each expert's rows, which end at `ends`, by that expert's matrix in the module's parameter `name`."""
    if name in getattr(module, "grouped_matmuls", ()):  # float8 has replaced this matmul
        return module.grouped_matmuls[name](rows, ends)
    weight = getattr(module, name)
    device_type = rows.device.type
    if device_type != "meta" and torch.is_autocast_enabled(device_type) and weight.dtype != torch.float64:
        weight = weight.to(torch.get_autocast_dtype(device_type))  # autocast does not cover the grouped matmul
    rows = rows.to(weight.dtype)
    matrices = weight if module.is_transposed else weight.mT
    if has_values(rows):
        is_grouped = has_grouped_matmul(weight) and len(rows) and not weight.data_ptr() % _ALIGNED_BYTES
        is_grouped = is_grouped and (not rows.is_cuda or torch.cuda.get_device_capability(rows.device) >= (8, 0))
        return grouped_mm(rows, matrices, offs=ends) if is_grouped else _OneByOne.apply(rows, matrices, ends)
    if weight.dtype == torch.bfloat16 and has_grouped_matmul(weight) and device_type != "meta":
        return grouped_mm(rows, matrices, offs=ends)
    # use a batched matmul, which torch's flop counter supports
    return (rows.unflatten(0, (len(matrices), -1)) @ matrices).flatten(0, 1)


class _OneByOne(torch.autograd.Function):
    """A grouped matmul for any dtype and size. The matrix of an expert without rows gets a gradient of zeros."""

    @staticmethod
    @override
    def forward(ctx: Any, rows: torch.Tensor, matrices: torch.Tensor, ends: torch.Tensor) -> torch.Tensor:
        ctx.save_for_backward(rows, matrices)
        ctx.cuts = ends[:-1].tolist()
        groups = zip(rows.tensor_split(ctx.cuts), matrices, strict=True)
        return torch.cat([inputs @ matrix for inputs, matrix in groups])

    @staticmethod
    @override
    def backward(ctx: Any, gradient: torch.Tensor) -> tuple[torch.Tensor | None, torch.Tensor | None, None]:
        rows, matrices = ctx.saved_tensors
        needs_grad_rows, needs_grad_matrices, _ = ctx.needs_input_grad
        groups = list(zip(rows.tensor_split(ctx.cuts), matrices, gradient.tensor_split(ctx.cuts), strict=True))
        grad_rows = grad_matrices = None
        if needs_grad_rows:
            grad_rows = torch.cat([grad_outputs @ matrix.T for _, matrix, grad_outputs in groups])
        if needs_grad_matrices:
            grad_matrices = torch.stack([inputs.T @ grad_outputs for inputs, _, grad_outputs in groups])
        return grad_rows, grad_matrices, None
