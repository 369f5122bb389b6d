"""The backend interface: what the hardware provides to one worker."""

from collections.abc import Hashable, Sequence

import torch

from harness.core.contract.coordination import PlaceCoordination
from harness.core.contract.counters import PlaceCounters
from harness.core.contract.kernels import PlaceKernels
from harness.core.contract.loading import Loaders
from harness.core.contract.memory import PlaceMemory
from harness.core.contract.reporting import PlaceReporting
from harness.core.contract.timekeeping import PlaceTime


class Place(PlaceCounters, PlaceMemory, PlaceKernels, PlaceCoordination, PlaceTime, PlaceReporting):
    """The backend of one worker. It is all that differs between a thread, a process and a simulated rank.

    A backend sets `rank`, `num_workers`, `device` and `clock`, and implements the nine methods of this table. The other
    methods of the base classes have defaults, which do nothing or refuse the feature that needs them.

        base class          its job                                   a backend must implement
        PlaceCounters       atomic counters of the whole run          add, count
        PlaceMemory         shared tensors, and where rows are kept   shared
        PlaceKernels        native kernels                            run
        PlaceCoordination   barriers, locks, background activities    meet, lock, background
        PlaceTime           what is on the clock, and what is not     spend
        PlaceReporting      snapshots and measures for the harness    report

    Collectives and messages do not pass through this class. The hardware sets up `torch.distributed` for them.
    """

    rank: int
    num_workers: int  # all ranks, including the servers
    device: torch.device
    is_simulated: bool = False
    on_gpu: bool = False  # whether the worker computes on a GPU, real or simulated
    mortal_ranks: frozenset[int] = frozenset()  # the ranks that may die while the others go on
    loaders: Loaders | None = None  # the worker's loader processes; None if it has none

    @property
    def hosts(self) -> Sequence[Hashable]:
        """The host of every rank."""
        return (0,) * self.num_workers

    @property
    def nodes(self) -> tuple[int, ...]:
        """The NUMA node (usually a socket) of every rank, numbered like `PlaceMemory.node`."""
        return (0,) * self.num_workers
