"""Records a GPU's reads and updates of the host's shared memory as communication."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import override

import torch

from hardware.real.timing.meter import CommunicationMeter, Log
from harness.core.contract.host_memory import HostMemory


class MeteredHostMemory(HostMemory):
    """Logs each read and update as a collective of this rank alone, with no payload."""

    def __init__(self, meter: CommunicationMeter, rank: int) -> None:
        self._meter = meter
        self._name = f"host memory of rank {rank}"

    @override
    def read(self, local: torch.Tensor, shared: torch.Tensor) -> None:
        with self._time_access("read_shared", shared):
            super().read(local, shared)

    @override
    def add(self, shared: torch.Tensor, update: torch.Tensor, alpha: float) -> None:
        with self._time_access("update_shared", shared):
            super().add(shared, update, alpha)

    @contextmanager
    def _time_access(self, name: str, shared: torch.Tensor) -> Iterator[None]:
        log = self._meter.collectives.setdefault(self._name, Log())
        place = self._meter.start(log, 0, (name, shared.nbytes))
        yield
        self._meter.finish(log, place)
