"""Decides which operators synchronize the host with its GPU, because it needs a value or the size of a result."""

from collections.abc import Callable, Mapping
from functools import cache
from typing import Any

import torch

Rule = Callable[[tuple, Mapping[str, Any]], bool]  # tells from a call's arguments and options whether the host waits

_ALWAYS = {
    *("_local_scalar_dense", "equal", "allclose", "nonzero", "masked_select", "masked_scatter_backward", "bincount"),
    *("_unique", "_unique2", "unique_consecutive", "unique_dim", "unique_dim_consecutive"),
    *("_linalg_check_errors", "_linalg_eigh", "_linalg_svd", "linalg_eig", "linalg_lstsq", "cholesky", "_ctc_loss"),
}


def waits(operator: Any, inputs: tuple, options: Mapping[str, Any] | None) -> bool:
    """Return whether the host waits for the current stream in a call."""
    rule = _find_rule(operator)
    return rule is not None and rule(inputs, options or {})


def may_wait(operator: Any) -> bool:
    """Return whether the host waits in any calls of an operator."""
    return _find_rule(operator) is not None


@cache
def _find_rule(operator: Any) -> Rule | None:
    """Return the rule that decides which calls of an operator make the host wait; None if none do."""
    name = operator.overloadpacket.__name__
    if name in _ALWAYS:
        return lambda inputs, options: True
    if operator is torch.ops.aten.repeat_interleave.Tensor:
        return lambda inputs, options: options.get("output_size") is None
    if name in ("index_put", "index_put_", "_index_put_impl_"):
        return _does_put_wait
    return {"histc": _does_histc_wait, "index": _does_index_wait}.get(name)


def _does_histc_wait(inputs: tuple, options: Mapping[str, Any]) -> bool:
    """Return whether a histogram has no range, so that it looks for the smallest and the largest value."""
    low = inputs[2] if len(inputs) > 2 else 0  # torch leaves out trailing arguments that have their default values
    high = inputs[3] if len(inputs) > 3 else 0
    return low == high


def _does_index_wait(inputs: tuple, options: Mapping[str, Any]) -> bool:
    """Return whether an index is a mask, which is turned into positions, or has to be copied from the host."""
    device = inputs[0].device
    indices = (index for index in inputs[1] if index is not None)
    return any(index.dtype in (torch.bool, torch.uint8) or index.device != device for index in indices)


def _does_put_wait(inputs: tuple, options: Mapping[str, Any]) -> bool:
    """Return whether writing by index waits; one number under one mask is written by `masked_fill_`, which does not."""
    target, indices, values = inputs[:3]
    accumulates = inputs[3] if len(inputs) > 3 else False
    used_indices = [index for index in indices if index is not None]  # None stands for `:`
    has_one_index = len(used_indices) == 1 and used_indices[0].device == target.device
    is_masked_fill = has_one_index and values.numel() == 1 and values.is_cpu and not accumulates
    return not is_masked_fill and _does_index_wait(inputs, options)
