"""`worker.memory`: tensors and values that workers share. Shared tensors need `needs_shared_memory`."""

from typing import Any

import torch

from harness.core.contract.place import Place
from harness.errors import require
from harness.kernels.merge import check_mergeable


class WorkerMemory:
    """The memory of the machine, as one worker sees it.

    Attributes:
        node: the index of the worker's socket among those that hold workers of this run, 0 .. num_nodes - 1.
        on_gpu: whether the worker's device is a GPU or simulates one.
        host: on a GPU, reads and updates the tensors of `shared`, which stay on the host; None on a CPU.
    """

    def __init__(self, place: Place) -> None:
        self.node = place.node
        self.num_nodes = place.num_nodes
        self.on_gpu = place.on_gpu
        self.host = place.host_memory
        self._place = place
        self._shared: set[str] = set()  # the names of the shared tensors so far

    def shared(self, name: str, tensor: torch.Tensor, node: int | None = None) -> torch.Tensor:
        """Return one tensor that all workers see, initialised from rank 0's `tensor` (needs shared memory).

        Every worker calls it for the same tensors in the same order.

        Args:
            name: the tensor's name, used once in a run.
            node: the node whose memory holds the tensor, 0 .. num_nodes - 1; None lets the hardware's settings decide.

        Raises:
            UserError: if workers share no memory, their calls differ, the name is taken, or there is no such node.
        """
        call = f"worker.memory.shared({name!r})"
        require(name not in self._shared, call, "must be given each name once", name)
        has_node = node is None or 0 <= node < self.num_nodes
        require(has_node, call, f"must be given a node from 0 to {self.num_nodes - 1}, or None", node)
        self._shared.add(name)
        return self._place.shared(name, tensor, node)

    def count_writes(self, writes: int) -> int:
        """Add to the count of the shared model's updates, and return the previous count, which gives the staleness."""
        return self._place.add("writes", writes)

    @property
    def shares_values(self) -> bool:
        """Whether other ranks can `get` what this one has `put`, as they can on all built-in hardware."""
        return self._place.shares_values

    def put(self, key: str, value: Any) -> None:
        """Store the state of a device that workers emulate in turn, such as a federated client.

        This takes no run time, counts no bytes and needs no shared memory. Only one worker may use a key at a time.

        Args:
            value: tensors and plain values, in lists and dicts. They may not be copied, so leave them unchanged.
        """
        self._place.put_value(key, value)

    def get(self, key: str) -> Any:
        """Return the value that any worker has last given to `put`; None if there is none."""
        return self._place.get_value(key)

    def merge(self, model: torch.Tensor, known: torch.Tensor, common: torch.Tensor, share: float) -> None:
        """Merge a replica into a common model in one pass: common += share * (model - known), model = known = common.

        The caller holds a lock that keeps other workers from merging into `common` at the same time.

        Args:
            model: the replica, float32 or float64, shape (parameters,), contiguous like `known` and `common`.
            known: the common model as it was after the replica's last merge.
            share: the fraction of the replica's changes that the common model takes, in (0, 1].

        Raises:
            UserError: if the tensors differ in shape or dtype, are not contiguous, or are neither float32 nor float64.
        """
        check_mergeable(model, known, common)
        self._place.merge(model, known, common, share)
