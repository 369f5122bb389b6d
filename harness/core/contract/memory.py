"""The part of `Place` that holds tensors, values and rows of data."""

from abc import ABC, abstractmethod
from collections.abc import Mapping
from typing import Any

import torch

from harness.core.contract.host_memory import HostMemory
from harness.core.contract.rows import Rows, copied
from harness.kernels.base import Kernel
from harness.sampling.policies import Share


class PlaceMemory(ABC):
    """The memory that workers share, and its NUMA nodes.

    Attributes:
        node: the index of the worker's socket among the sockets that hold workers; 0 if workers share no memory.
        num_nodes: how many sockets hold workers; 1 if workers share no memory.
        num_memories: the number of NUMA nodes on which shared tensors can be placed.
        host_memory: the object through which a worker on a GPU reads and updates shared tensors; None on a CPU.
    """

    node: int = 0
    num_nodes: int = 1
    num_memories: int = 1
    host_memory: HostMemory | None = None

    @abstractmethod
    def shared(self, name: str, tensor: torch.Tensor, node: int | None) -> torch.Tensor:
        """Return one tensor that all workers see, initialised from rank 0's `tensor`.

        Every worker calls it with the same names, shapes, dtypes and nodes in the same order. It returns when the
        tensor is ready.

        Args:
            node: the node whose memory holds the tensor, 0 .. num_nodes - 1; None lets the hardware's settings decide.

        Raises:
            UserError: if workers share no memory.
        """

    def put_value(self, key: str, value: Any) -> None:
        """Store a value that any rank can get, off the clock; see `worker.memory.put`."""
        vars(self).setdefault("_own_values", {})[key] = value  # made at first use, since this class has no `__init__`

    def get_value(self, key: str) -> Any:
        """Return the last value of `put_value` with its tensors on this rank's device; None if there is none."""
        return vars(self).get("_own_values", {}).get(key)

    @property
    def shares_values(self) -> bool:
        """Whether other ranks see the values of `put_value`. Unless a subclass overrides that method, they do not."""
        return type(self).put_value is not PlaceMemory.put_value

    def rows(
        self,
        name: str,
        kernel: Kernel,
        shares: Mapping[int | None, Share],
        share: Share,
        fresh: bool = False,
        sequential: bool = False,
    ) -> Rows:
        """Return the kernel with its rows placed in the memory that the data policy asks for, copied if necessary.

        All workers call it with the same arguments, except `share`.

        Args:
            name: a name that identifies these rows.
            kernel: the kernel to place. It is returned unchanged if its rows cannot be copied.
            shares: the rows that each node's memory holds; under the key None, the hardware's settings choose the node.
            share: this worker's rows, one of `shares`.
            fresh: whether to copy the rows even if they are in the right memory already.
            sequential: whether rows will be visited in their stored order. Only virtual time depends on this.
        """
        may_stay = not fresh and self.num_memories == 1 and None in shares
        if kernel.row_data is None or may_stay:
            return Rows(kernel, share.first)
        return copied(name, kernel, shares, share, self.shared)

    def gather(self, source: Rows, target: Rows, rows: torch.Tensor, begin: int, end: int) -> None:
        """Copy the rows with the int32 indices `rows[begin:end]` in `source.kernel` to `begin:end` of `target`."""
        data = source.kernel.row_data
        into = target.kernel.row_data
        assert data is not None and into is not None
        data.gather_into(into, rows, begin, end, source.first)
