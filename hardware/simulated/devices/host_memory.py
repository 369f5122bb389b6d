"""The time that a simulated GPU and its host take to read and update a tensor in the host's shared memory."""

from typing import override

import torch

from hardware.simulated.devices.streams import StreamDevice
from hardware.simulated.engine.engine import Engine
from harness.core.contract.host_memory import HostMemory


class SimulatedHostMemory(HostMemory):
    """The host's shared memory. A read sees the tensor as of its start, and an update applies atomically at its end.

    Args:
        bytes_per_s: the memory bandwidth of one core of the host.
    """

    def __init__(self, engine: Engine, device: StreamDevice, bytes_per_s: float) -> None:
        self._engine = engine
        self._device = device
        self._bytes_per_s = bytes_per_s

    @override
    def read(self, local: torch.Tensor, shared: torch.Tensor) -> None:
        self._device.read()
        self._engine.sync()
        with self._engine.uncharged():
            super().read(local, shared)
        self._device.copy(shared.nbytes)

    @override
    def add(self, shared: torch.Tensor, update: torch.Tensor, alpha: float) -> None:
        self._device.copy(update.nbytes)
        self.stream(3 * shared.nbytes)  # reads both tensors, and writes one
        with self._engine.uncharged():
            super().add(shared, update, alpha)

    def stream(self, size_bytes: int) -> None:
        """Charge the host for reading or writing `size_bytes`, and let all other ranks catch up with its time."""
        activity = self._engine.current
        begin_s = activity.now()
        activity.charge(size_bytes / self._bytes_per_s)
        self._device.account.communicating.add(begin_s, activity.local_s)
        self._engine.sync()
