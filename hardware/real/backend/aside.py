"""The all-reduce with which workers evaluate their model together. It is not metered and does not time out."""
# mypy: disable-error-code="attr-defined"

from datetime import timedelta
from typing import Any

import torch
import torch.distributed as dist

from hardware.real.backend.libraries import GlooLibrary
from hardware.real.backend.metered_group import GroupOptions, MeteredGroup

PATIENCE = timedelta(days=7)  # a worker waits while another one evaluates; if that worker dies, the run ends sooner


class AsideGroup:
    """A second gloo group of all workers, separate from the algorithm's. The constructor waits for all workers."""

    def __init__(self, store: dist.Store, rank: int, size: int, address: str) -> None:
        options = GroupOptions(dist.PrefixStore("aside", store), rank, size, "aside", PATIENCE)
        self._gloo = GlooLibrary(options, PATIENCE, address)

    def all_reduce(self, tensor: torch.Tensor, operation: Any, may_use_nccl: bool) -> None:
        """Reduce a contiguous tensor in place.

        A tensor on a GPU uses the algorithm's NCCL communicator, since a second one would need memory. NCCL's timeout
        then applies, so all workers must arrive at about the same time.
        """
        if self._gloo.group.size() == 1 or not tensor.numel():
            return
        options = dist.AllreduceOptions()
        world = dist.group.WORLD
        options.reduceOp = operation
        assert isinstance(world, MeteredGroup)
        nccl = world.nccl if tensor.is_cuda and may_use_nccl else None
        library = nccl or self._gloo
        staged = tensor.cpu() if library is self._gloo else tensor
        library.backend.allreduce([staged], options).wait()
        if staged is not tensor:
            tensor.copy_(staged)
