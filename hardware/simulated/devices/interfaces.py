"""The interfaces of a simulated process group's channel and device, for ranks that are threads or processes.

                 a thread         a process, which asks the launcher
    AnyChannel   `Channel`        `RankChannel`
    AnyDevice    `Device`         `RankHost`
    their part   `ExchangePart`   `RankPart`

A channel makes a rank's part in an exchange, and only the device of the same kind can take it. The classes for threads
document the methods.
"""
# ruff: noqa: D102

from collections.abc import Callable, Sequence
from typing import ClassVar, NoReturn, Protocol

import torch
import torch.distributed as dist

from hardware.routes import Pairs
from hardware.simulated.communication.exchange import Route
from hardware.simulated.communication.values import RankCall
from hardware.simulated.devices.futures import Outstanding
from hardware.simulated.engine.activity import Signal


class AnyPost[Made](Protocol):
    """A posted send or receive."""

    @property
    def part(self) -> Made: ...

    @property
    def peer(self) -> int | None: ...


class AnyChannel[Made](Protocol):
    """Matches the calls of the ranks of one group."""

    @property
    def ranks(self) -> Sequence[int]: ...

    @property
    def library(self) -> str: ...

    def connect(self) -> None: ...

    def fail(self, message: str) -> NoReturn: ...

    def meet(
        self,
        number: int,
        rank: int,
        call: RankCall,
        combine: Callable[[Sequence[RankCall]], None],
        kind: str,
        payload_bytes: float,
        root: int,
        unequal: bool,
    ) -> Made: ...

    def post(
        self, sends: bool, rank: int, peer: int | None, tag: int, tensor: torch.Tensor, route: Route, joins: bool
    ) -> AnyPost[Made]: ...


class AnyFabric[Made](Protocol):
    """Creates the channels of a rank; `Fabric` and `RankFabric` implement it."""

    @property
    def direct_pairs(self) -> Pairs | None: ...

    @property
    def has_timeouts(self) -> bool: ...

    def channel(self, key: tuple[str, tuple[int, ...]], rank: int) -> AnyChannel[Made]: ...


class AnyDevice[Taken](Protocol):
    """Puts the computations and the exchanges of one rank on its timelines."""

    streams: ClassVar[bool]
    futures: Outstanding

    def charge(self, launch_s: float, run_s: float) -> None: ...

    def read(self) -> None: ...

    def work(
        self,
        part: Taken,
        tensors: Sequence[torch.Tensor],
        source: Callable[[], int],
        timeout_s: float,
        blocks: bool = False,
    ) -> dist.Work: ...

    def host_work(
        self, part: Taken, tensors: Sequence[torch.Tensor], source: Callable[[], int], timeout_s: float
    ) -> dist.Work: ...

    def handed(self, tensor: torch.Tensor) -> torch.Tensor: ...

    def passed(self, signal: Signal) -> bool: ...

    def synchronize(self) -> None: ...

    def mark(self) -> Signal: ...
