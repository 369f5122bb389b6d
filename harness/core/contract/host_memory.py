"""How a worker on a GPU reads and updates tensors of `worker.memory.shared`, which are in the host's memory."""

import torch


class HostMemory:
    """Copies between a GPU and shared tensors, without locks. The simulator's subclass charges their time."""

    def read(self, local: torch.Tensor, shared: torch.Tensor) -> None:
        """Copy a shared tensor to one on the worker's device."""
        local.copy_(shared)

    def add(self, shared: torch.Tensor, update: torch.Tensor, alpha: float) -> None:
        """Copy an update from the device to the host, and compute `shared += alpha * update` on the CPU."""
        shared.add_(update.cpu(), alpha=alpha)
