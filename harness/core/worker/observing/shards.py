"""Returns the values of the model that a worker observes and, for a shard, their indices in the flat model.

A model under torch's `fully_shard` or `parallelize_module` has DTensors as parameters, which know how they are sharded.
For any other shard the algorithm gives the indices itself, as `part`.
"""

import sys
from collections.abc import Callable, Mapping, Sequence
from typing import Any

import torch
from torch import nn

from harness.core.program.program import Program
from harness.errors import UserError
from harness.state.parameters import flat_parameters, trainable
from harness.state.pieces import Piece

# a model, its flat parameters, or a function that returns them
Observed = nn.Module | torch.Tensor | Callable[[], torch.Tensor]
# a shard's indices, or a function that splits the shard into named pieces
Part = torch.Tensor | Callable[[torch.Tensor], Mapping[str, Sequence[Piece]]]

_DTENSORS = "torch.distributed.tensor"  # not imported here: that takes a second, and users of DTensors have done it


def local_values(model: Observed | None) -> torch.Tensor:
    """Return this worker's parameters of a model as a flat vector. For a module, the vector is a copy."""
    return _flatten_local(_resolve_model(model))


def values_and_part(
    model: Observed | None, part: torch.Tensor | None, program: Program
) -> tuple[torch.Tensor, torch.Tensor | None]:
    """Return `local_values` and their indices in the flat model, or None if unsharded. It does not communicate.

    Raises:
        UserError: for a shard whose indices are unknown, or if the algorithm does not declare `splits_model`.
    """
    model = _resolve_model(model)
    algorithm = program.algorithm
    if part is not None:
        return _flatten_local(model), part
    tensors = _list_tensors(model)
    if not algorithm.splits_model:
        if any(_to_local(tensor).numel() < tensor.numel() for tensor in tensors):
            fix = f"set `splits_model: ClassVar[bool] = True` in {type(algorithm).__name__}"
            raise UserError(f"worker.observe was given a sharded model, and the algorithm does not declare it: {fix}")
        return _flatten_local(model), None
    num_trainable = sum(shape.numel() for shape in program.problem.traits.shapes.values())
    num_given = sum(tensor.numel() for tensor in tensors)
    if num_given < num_trainable:
        cause = f"worker.observe was given {num_given:,} of the model's {num_trainable:,} trainable elements"
        fix = "pass their indices in the flat model as `part`, or observe a model under fully_shard"
        raise UserError(f"{cause}: {fix}")
    return _flatten_local(model), _find_flat_indices(tensors) if any(map(_is_dtensor, tensors)) else None


def _resolve_model(model: Observed | None) -> nn.Module | torch.Tensor:
    assert model is not None
    return model if isinstance(model, nn.Module | torch.Tensor) else model()


def _list_tensors(model: nn.Module | torch.Tensor) -> list[torch.Tensor]:
    return list(trainable(model).values()) if isinstance(model, nn.Module) else [model]


def _flatten_local(model: nn.Module | torch.Tensor) -> torch.Tensor:
    if any(map(_is_dtensor, tensors := _list_tensors(model))):
        return torch.cat([_to_local(tensor).detach().reshape(-1) for tensor in tensors])
    return flat_parameters(model) if isinstance(model, nn.Module) else model


def _find_flat_indices(tensors: list[Any]) -> torch.Tensor:
    """Return the flat-model indices of this worker's elements. A plain tensor counts as replicated."""
    local_indices = []
    start = 0
    for tensor in tensors:
        indices = torch.arange(start, start + tensor.numel()).view(tensor.shape)
        start += tensor.numel()
        if _is_dtensor(tensor):
            shard = sys.modules[_DTENSORS].distribute_tensor  # with `src_data_rank=None` it does not communicate
            indices = shard(indices, tensor.device_mesh, tensor.placements, src_data_rank=None).to_local()
        local_indices.append(indices.reshape(-1).cpu())
    return torch.cat(local_indices)


def _to_local(tensor: Any) -> torch.Tensor:
    return tensor.to_local() if _is_dtensor(tensor) else tensor


def _is_dtensor(tensor: torch.Tensor) -> bool:
    return isinstance(tensor, getattr(sys.modules.get(_DTENSORS), "DTensor", ()))  # False if it was never imported
