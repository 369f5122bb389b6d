"""Shares a tensor among the ranks of a world on one host: the other ranks open rank 0's memory through /proc."""

import mmap
import os
from collections.abc import Callable
from contextlib import closing

import torch

from hardware.real.cores.placement import tensor_over
from hardware.real.cores.segment import Segment
from hardware.real.world.world_store import WorldStore
from harness.errors import UserError, require


def share(store: WorldStore, rank: int, name: str, tensor: torch.Tensor, barrier: Callable[[], None]) -> torch.Tensor:
    """Return a tensor in host memory that all ranks share, with the values of rank 0's tensor."""
    key = f"shared {name}"
    layout = (tuple(tensor.shape), tensor.dtype)
    size_bytes = max(tensor.nbytes, 1)
    if rank == 0:
        with closing(Segment(size_bytes)) as segment:
            common = tensor_over(segment.map(), *layout).copy_(tensor.detach())
            store.put(key, (os.getpid(), segment.fd, _identify_file(segment.fd), layout))
            barrier()  # the other ranks may now read the key
            barrier()  # wait until the other ranks have opened the memory
        return common
    barrier()  # wait until rank 0 has written the key
    agrees = store.has(key) and store.get(key)[-1] == layout
    require(agrees, f"worker.memory.shared({name!r})", "must be given one name, shape and dtype by all workers", layout)
    pid, descriptor, identity, _ = store.get(key)
    path = f"/proc/{int(pid)}/fd/{int(descriptor)}"
    # Open only rank 0's anonymous memory, and never a file that has a name (`st_nlink` counts its names).
    if not os.path.exists(path) or _identify_file(path) != identity or os.stat(path).st_nlink:
        raise UserError(
            f"worker.memory.shared({name!r}) needs memory that all workers share, and rank {rank} cannot reach that "
            "of rank 0: start all ranks on one host, in one container"
        )
    with open(path, "r+b") as file:
        common = tensor_over(mmap.mmap(file.fileno(), size_bytes), *layout)
    barrier()  # rank 0 may now close its descriptor
    return common


def _identify_file(file: int | str) -> tuple[int, int]:
    status = os.stat(file)
    return status.st_dev, status.st_ino
