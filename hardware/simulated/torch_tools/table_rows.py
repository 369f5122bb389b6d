"""Finds the operators that touch only some rows of a table: lookups in embeddings, and sparse updates."""

from typing import Any

import torch

_aten = torch.ops.aten
_LOOKUPS = (_aten.embedding, _aten._embedding_bag, _aten._embedding_bag_forward_only, _aten.embedding_renorm_)
# For each operator, the positions of the table and of the row indices among its arguments.
_BY_INDICES = dict.fromkeys(_LOOKUPS, (0, 1)) | {_aten._embedding_bag_per_sample_weights_backward: (1, 2)}
_BY_SPARSE_TENSOR = (_aten.add_, _aten.sub_, _aten.sparse_mask)


def find_table_rows(operator: Any, inputs: tuple) -> tuple[torch.Tensor, torch.Tensor] | None:
    """Return the table of which a call touches only some rows, and their indices; None for any other call."""
    packet = operator.overloadpacket
    if packet in _BY_INDICES:
        table, indices = _BY_INDICES[packet]
        return inputs[table], inputs[indices]
    if packet is _aten.index_copy_ and inputs[1] == 0 and inputs[0].dim() > 1:
        return inputs[0], inputs[2]
    if packet in _BY_SPARSE_TENSOR and getattr(inputs[1], "is_sparse", False):
        is_by_rows = inputs[0].layout is torch.strided and inputs[1].sparse_dim() == 1
        return (inputs[0], inputs[1]._indices()) if is_by_rows else None
    return None


def narrow_table(operator: Any, inputs: tuple, output: Any) -> tuple[tuple, Any]:
    """Return a call's arguments and result, with its table cut down to as many rows as the call touches."""
    touched = find_table_rows(operator, inputs)
    if touched is None:
        return inputs, output
    table, indices = touched
    rows = table.detach()[: indices.numel()]
    narrowed_inputs = tuple(rows if argument is table else argument for argument in inputs)
    return narrowed_inputs, rows if output is table else output
