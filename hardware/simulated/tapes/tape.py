"""A tape holds the requests of each rank with their answers. It has no times, and no values of tensors."""

from collections import Counter
from dataclasses import dataclass, field
from typing import Any, NamedTuple

import torch
import torch.distributed as dist

from hardware.simulated.communication.exchange import ExchangePart
from hardware.simulated.devices.streams import StreamDevice
from harness.core.contract.interleaving import Interleaving
from harness.core.worker import Worker

KEPT_MARKS = 1024  # a request can name this many of its rank's latest marks, the signals from `DeviceStream.mark`


class ObjectHandle(NamedTuple):
    """Stands for an object of a simulation, since a play has its own objects.

    Args:
        position: its index in the rank's `list_objects`, which new channels and streams extend. A negative index
            counts back through the rank's marks, so that the requests of equal steps are equal.
    """

    position: int


class TapedTensor(NamedTuple):
    """Stands for a tensor."""

    dtype: torch.dtype
    sizes: tuple[int, ...]


class Request(NamedTuple):
    """A call that a rank has made.

    Args:
        target: the object that was called; None for a call with tensors, which a method of `RankPlayer` repeats.
        options: the keyword arguments.
        uncharged: `Activity.uncharged` during the call; above 0, the rank was off the clock.
        answer: all that the rank has learnt from the call.
    """

    target: ObjectHandle | None
    method: str
    arguments: tuple
    options: tuple[tuple[str, Any], ...]
    uncharged: int
    answer: object


@dataclass
class Track:
    """The part of a tape that belongs to one rank.

    Args:
        requests: its requests in their order. Equal requests are one object.
        kept_exchanges: how many of its latest exchanges a request may name.
        measures, interleaving: those of its `Place` at the end.
    """

    requests: list[Request] = field(default_factory=list)
    kept_exchanges: int = 1
    measures: dict[str, Any] = field(default_factory=dict)
    interleaving: Interleaving = field(default_factory=Interleaving)


@dataclass
class RunTape:
    """The recording of one simulated run.

    Args:
        tracks: by rank.
        unpriced: the calls of operators without a price of their own.
        why_spoiled: why the tape cannot be played, as a clause; "" if it can.
    """

    tracks: dict[int, Track] = field(default_factory=dict)
    unpriced: Counter[str] = field(default_factory=Counter)
    why_spoiled: str = ""

    def spoil(self, reason: str) -> None:
        """Give up the tape. The first reason counts."""
        self.why_spoiled = self.why_spoiled or reason
        self.tracks.clear()


def list_objects(worker: Worker) -> list[Any]:
    """Return the objects that a rank can call when its training begins. Call it in the rank's thread."""
    place: Any = worker._place
    machine = place._machine
    device = place.timelines
    objects = [place, device, machine.fabric]
    objects += [worker._observer, worker._observer.curves, worker.state, worker.state._start]
    if isinstance(device, StreamDevice):
        objects.append(device.current_stream())
    if dist.is_initialized():
        group: Any = dist.group.WORLD
        objects.append(group._channel)
    return objects


def get_sender(part: ExchangePart) -> int | None:
    """Return the rank that has filled a receive from any rank; None for any other exchange."""
    if part.is_from_anyone and part.exchange is not None:
        return part.exchange.ranks[0]
    return None
