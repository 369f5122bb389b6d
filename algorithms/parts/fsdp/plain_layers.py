"""The layers of `fsdp_plain`. Each is one vector, padded with zeros to equal shards."""

from collections.abc import Sequence

import torch
import torch.distributed as dist
from torch import nn

from algorithms.flat import flatten_
from algorithms.parts.pipeline.stages import holders
from algorithms.parts.split_models.flat_parameters import slots_of
from algorithms.parts.split_models.local_parameters import FlatShard, LocalParameter
from algorithms.parts.step.unused import UnusedParameters
from harness.state.parameters import Slot, layout_of


class LayerShard:
    """A worker's shard of a layer, and the vectors of the unsharded layer, which have no memory until they need it.

    Args:
        gradient: the shard's gradient.
        owned: a module with the parameters in the shard, if those are not all of `module`.
        marks_unused: whether the gradients of unused parameters are marked (`step/unused.py`).

    Attributes:
        whole, whole_gradient: the vectors of which the layer's parameters and their gradients are views.
        unused: the names in `owned` of the parameters that were marked in the last backward pass.
    """

    def __init__(
        self,
        module: nn.Module,
        shard: torch.Tensor,
        gradient: torch.Tensor,
        owned: nn.Module | None = None,
        marks_unused: bool = False,
    ) -> None:
        self.module, self.shard, self.gradient, self.unused = module, shard, gradient, list[str]()
        owned, self.is_frozen = module if owned is None else owned, not len(shard)
        vector = shard.new_zeros(dist.get_world_size() * len(shard))
        self.whole, self.whole_gradient = flatten_(owned, vector, layout=layout_of(owned), guard=False)
        self._watcher = UnusedParameters(owned) if marks_unused else None
        self.free()

    def finished_gradient(self) -> torch.Tensor:
        """Return `whole_gradient` after a backward pass, ready to be summed over the workers."""
        if self._watcher:
            self.unused = self._watcher.mark()
            self._watcher.reset()
        return self.whole_gradient

    def free(self) -> None:
        """Free the unsharded layer and its gradient."""
        for vector in (self.whole, self.whole_gradient):
            vector.untyped_storage().resize_(0)


def allocated(vector: torch.Tensor) -> torch.Tensor:
    """Return a vector that `LayerShard.free` has freed, with new memory that is not initialised."""
    vector.untyped_storage().resize_(vector.nbytes)
    return vector


def owned_parameters(modules: Sequence[nn.Module], parameters: Sequence[LocalParameter]) -> list[list[LocalParameter]]:
    """Return a list of each module's own parameters, followed by a list of the shared and remaining ones."""
    held_by = holders(modules)
    owned: list[list[LocalParameter]] = [[] for _ in range(len(modules) + 1)]
    for each in parameters:
        found = held_by.get(each.tensor, [])
        owned[found[0] if len(found) == 1 else -1].append(each)
    return owned


def shard_layout_(owned: Sequence[Sequence[LocalParameter]], sizes: Sequence[int]) -> list[Slot]:
    """Note in each parameter which elements this worker keeps, and return their slots in the joined shards."""
    layout, offset, world = [], 0, dist.group.WORLD
    assert world is not None
    for parameters, size in zip(owned, sizes, strict=True):
        first = dist.get_rank() * size
        for each, slot in zip(parameters, slots_of(parameters), strict=True):
            start, stop = (min(max(end, first), first + size) for end in (slot.start, slot.stop))
            each.shards.append(FlatShard(world, each.shape, slice(start - slot.start, stop - slot.start)))
            layout.append(slot._replace(start=offset + start - first, stop=offset + stop - first))
        offset += size
    return layout
