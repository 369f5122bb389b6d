"""Route tokens evenly to experts, though their scores have no values.

The operators that choose by score return each index equally often. What a script derives from these indices is then
computed, also in floating point and beyond the usual sizes: masks, counts, offsets and permutations.

A router that compares scores with a threshold, or draws with `multinomial`, gets placeholders, so its counts are wrong.
"""

from collections.abc import Mapping, Sequence
from typing import Any

import torch

from hardware.launcher.simulated.fake import values
from hardware.launcher.simulated.fake.values import STAND_IN, TRUE, UNWRITTEN

ROUTING_BYTES = 2**28  # the largest result derived from indices; one_hot has 8 bytes for each choice and expert
_aten = torch.ops.aten
# The operators that choose by score.
CHOICES = {_aten.topk.default, _aten.argmax.default, _aten.max.dim, _aten.sort.default, _aten.sort.stable}
_SCATTER = (_aten.scatter.src, _aten.scatter_.src)


def spread(operator: Any, args: Sequence[Any], kwargs: Mapping[str, Any], result: Any) -> bool:
    """Spread the indices that one of `CHOICES` has returned evenly, if its scores are made up. Return True if so."""
    scores = args[0]
    indices = result if isinstance(result, torch.Tensor) else result[1]
    defaults = {argument.name: argument.default_value for argument in operator._schema.arguments}
    dim = (defaults | dict(zip(defaults, args, strict=False)) | dict(kwargs))["dim"]  # however the call has passed it
    is_ordered = operator.overloadpacket is _aten.sort
    if not _are_scores(scores, is_ordered) or dim is None:
        return False
    if not indices.numel() or not values.is_computed(indices):
        return False
    rows = indices.movedim(dim, -1) if indices.dim() == scores.dim() else indices.unsqueeze(-1)  # (..., choices)
    num_chosen = rows.size(-1)  # each row gets this many consecutive indices, from its entry in `firsts` on
    firsts = torch.arange(rows.numel() // num_chosen, device="cpu") * (1 if is_ordered else num_chosen)
    rows.copy_((firsts[:, None] + torch.arange(num_chosen, device="cpu")).remainder_(scores.size(dim)).view(rows.shape))
    values.written(indices)
    return True


def prepare(operator: Any, args: Sequence[Any], tensors: Sequence[torch.Tensor]) -> bool:
    """Give values to the inputs of a call that derives something from indices; return whether it is such a call."""
    if operator.namespace == "twinclock" or not any(map(_is_derived, tensors)):  # attention derives no indices
        return False
    weights = args[3] if operator in _SCATTER and args[2].is_contiguous() else None  # the scores that were chosen
    if not all(tensor is weights or _is_at_hand(tensor) for tensor in tensors):
        return False
    for tensor in tensors:
        if values.constant(tensor) is not None:
            values.write_constant(tensor)
        elif values.state(tensor) == UNWRITTEN:
            values.write_stand_in(tensor)
    return True


def _are_scores(tensor: torch.Tensor, is_ordered: bool) -> bool:
    """Return whether a tensor holds made-up scores. A small 1-D tensor that is sorted may hold indices as floats."""
    if not tensor.is_floating_point() or not tensor.dim():
        return False
    if (state := values.state(tensor)) == STAND_IN:
        return not _is_derived(tensor) and not (is_ordered and tensor.dim() == 1)
    return state == UNWRITTEN


def _is_derived(tensor: torch.Tensor) -> bool:
    """Return whether a tensor holds made-up indices, or so many floats that only routing can have computed them."""
    is_small_float = tensor.is_floating_point() and values.is_computed(tensor)
    return not is_small_float and tensor.dim() > 0 and values.state(tensor) == STAND_IN


def _is_at_hand(tensor: torch.Tensor) -> bool:
    """Return whether a tensor has values or is a constant, and is not one of a model's large true weights."""
    if (state := values.state(tensor)) == UNWRITTEN:
        return values.constant(tensor) is not None and tensor.untyped_storage().nbytes() <= ROUTING_BYTES
    return state != TRUE or values.is_computed(tensor)
