"""The methods of a simulated process group that do not communicate: its names, its timeout, and coalescing."""
# mypy: disable-error-code="call-arg, override"

from datetime import timedelta
from typing import NoReturn

import torch
import torch.distributed as dist

from hardware.simulated.torch_backend.messages import MessagePoster


class NamedGroup(dist.ProcessGroup):
    """A simulated process group without its collectives, which `SimulatedGroup` adds."""

    def __init__(self, rank: int, num_ranks: int, messages: MessagePoster) -> None:
        super().__init__(rank, num_ranks)
        self._messages = messages
        self._name = self._description = ""

    def getGroupName(self) -> str:
        """Return torch's name of the group."""
        return self._name

    def setGroupName(self, name: str) -> None:
        """Set torch's name of the group, which torch does once."""
        self._name = name

    def getGroupDesc(self) -> str:
        """Return torch's description of the group."""
        return self._description

    def setGroupDesc(self, description: str) -> None:
        """Set torch's description of the group, which torch does once."""
        self._description = description

    def get_group_store(self) -> dist.Store:
        """Return the store of the group."""
        return dist.distributed_c10d._world.pg_map[self][1]

    def _get_backend(self, device: torch.device) -> NoReturn:
        """Raise a RuntimeError, which torch catches wherever it can do without a backend."""
        reason = "a simulated group has no NCCL or gloo object inside it, so use the functions of torch.distributed"
        raise RuntimeError(f"No backend type associated with device type {device.type}: {reason}")

    @property
    def _timeout_s(self) -> float:
        return self._messages.timeout_s

    def set_timeout(self, timeout: timedelta) -> None:
        """Set the timeout of the operations that begin from now on."""
        self._messages.timeout_s = timeout.total_seconds()

    def _start_coalescing(self, device: torch.device) -> None:
        """Let the following messages begin together, as in `batch_isend_irecv`."""
        self._messages.begin_batch()

    def _end_coalescing(self, device: torch.device) -> dist.Work:
        """Return one handle for all operations since `_start_coalescing`."""
        return self._messages.end_batch()
