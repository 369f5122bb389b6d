"""Lists the keys of a new model's `state_dict`, and later finds a rank's pieces of the untrained tensors."""

import math
import weakref
from collections.abc import Collection, Iterator
from itertools import chain
from typing import Any

import torch
from torch import nn

from harness.state.parameters import layout_of
from harness.state.pieces import Piece, pieces_of
from harness.state.tensor_files import is_dense

SHARDS = "_frozen_shards"  # the module attribute that says how tensor or expert parallelism sharded its parameters
_WRAPPERS = ("_orig_mod", "_checkpoint_wrapped_module")


def plain_name(name: str) -> str:
    """Return a tensor's name without the wrappers of `torch.compile` and activation checkpointing."""
    return ".".join(part for part in name.split(".") if part not in _WRAPPERS)


class ModelContents:
    """The tensors of a model by name. It stays valid while the model is wrapped, sharded or cut into stages.

    Args:
        is_split: whether the rank frees parts of the model, which this object then must not keep alive.

    Attributes:
        length: the number of elements in all parameters.
        layout: the slots of the trainable parameters in the flat model.
        full_layout: the parameters' slots in a vector that has the frozen parameters too.
        names: maps each key of a dense tensor in the `state_dict` to that tensor's first name, which differs if tied.
    """

    def __init__(self, model: nn.Module, seed: int, is_split: bool) -> None:
        self.seed = seed
        self.length = sum(parameter.numel() for parameter in model.parameters())
        self.layout = layout_of(model)
        self.full_layout = layout_of(model, self.length)
        tensors = dict(model.named_buffers()) | dict(model.named_parameters())
        first_names = {id(tensor): plain_name(name) for name, tensor in tensors.items()}
        state = {key: tensor for key, tensor in model.state_dict(keep_vars=True).items() if is_dense(tensor)}
        self.names = {plain_name(key): first_names.get(id(tensor), plain_name(key)) for key, tensor in state.items()}
        self._modules = weakref.WeakValueDictionary(dict(model.named_modules()))
        untrained_names = set(self.names.values()) - {plain_name(slot.name) for slot in self.layout}
        # A tied tensor may be held under any of its names.
        aliases = [*model.named_buffers(remove_duplicate=False), *model.named_parameters(remove_duplicate=False)]
        self._untrained: dict[str, tuple[str, torch.Size]] = {}  # maps each name to the tensor's first name and shape
        for name, tensor in aliases:
            if first_names[id(tensor)] in untrained_names:
                self._untrained[name] = first_names[id(tensor)], tensor.shape
        # Keep the model alive, since an algorithm with a native kernel drops it.
        self._model = model if self._untrained and not is_split else None

    def untrained(self, elsewhere: Collection[str]) -> Iterator[tuple[str, torch.Size, list[Piece]]]:
        """Yield this rank's frozen parameters and persistent buffers: the name, the unsharded shape, and the pieces.

        Args:
            elsewhere: the paths of modules to leave out.
        """
        for name, (first_name, shape) in self._untrained.items():
            path, _, attribute = name.rpartition(".")
            module = None if path in elsewhere else self._modules.get(path)
            tensor = None if module is None else {**module._parameters, **module._buffers}.get(attribute)
            if tensor is not None and is_dense(tensor) and not tensor.is_meta:
                shard = vars(module).get(SHARDS, {}).get(attribute)
                yield first_name, shape, _find_pieces(tensor.detach(), shape, shard)


def _find_pieces(tensor: Any, shape: torch.Size, shard: Any) -> list[Piece]:
    """Return the pieces of a tensor that tensor parallelism and FSDP may have sharded; [] for any other layout."""
    indices = [[range(size)] for size in shape]  # for each dimension, the ranges of the whole that this rank holds
    if shard is not None:
        indices[shard.dim] = shard.take_ranges(indices[shard.dim])
    if hasattr(tensor, "to_local"):  # a DTensor of FSDP, which cuts along the last dimension of its mesh
        mesh = tensor.device_mesh
        dim = tensor.placements[-1].dim
        rows = list(chain(*indices[dim]))
        rows_per_rank = math.ceil(len(rows) / mesh.size(-1))
        first = mesh.get_local_rank(mesh.ndim - 1) * rows_per_rank
        indices[dim] = _group_into_ranges(rows[first : first + rows_per_rank])
        tensor = tensor.to_local()
    if list(tensor.shape) != [sum(map(len, ranges)) for ranges in indices]:
        return []
    if tensor.nbytes > 0 and tensor.untyped_storage().nbytes() == 0:  # its memory has been freed
        return []
    return pieces_of(tensor, indices) if shape.numel() else [Piece((0,) * len(shape), tensor)]


def _group_into_ranges(numbers: list[int]) -> list[range]:
    """Return each series of consecutive numbers as a range."""
    ranges: list[range] = []
    for number in numbers:
        if ranges and ranges[-1].stop == number:
            ranges[-1] = range(ranges[-1].start, number + 1)
        else:
            ranges.append(range(number, number + 1))
    return ranges
