"""Plays a tape on a simulated machine. Each rank is an ordinary `Worker`, which runs no algorithm.

It repeats the requests (calls to the simulator) that the rank made in the recorded run. These are the rank's *track*.
"""

import struct
from collections import Counter, deque
from functools import lru_cache
from typing import Any, override

import torch

from hardware.simulated.communication import values
from hardware.simulated.communication.channel import Channel
from hardware.simulated.communication.exchange import ExchangePart
from hardware.simulated.devices.device import ExchangeWork
from hardware.simulated.devices.streams import DeviceStream
from hardware.simulated.engine.activity import Signal
from hardware.simulated.execution.follower import Follower
from hardware.simulated.execution.place import SimulatedPlace
from hardware.simulated.execution.simulation import Simulation
from hardware.simulated.tapes.tape import (
    KEPT_MARKS,
    ObjectHandle,
    Request,
    RunTape,
    TapedTensor,
    Track,
    get_sender,
    list_objects,
)
from harness.core.program.program import Program
from harness.core.worker import Worker

# A play has no model. Its snapshots only need times and counts, so `observe` gets this dummy parameter and its index.
_PARAMETERS = torch.zeros(1)
_INDICES = torch.zeros(1, dtype=torch.int64)


class TapePlayer(Follower):
    """Makes the requests of a tape. The run fails at the first answer that differs from the recorded one."""

    def __init__(self, tape: RunTape) -> None:
        self._tape = tape

    @override
    def begin(self, simulation: Simulation) -> None:
        # A play runs no operators, so it takes the counts of operators without a price from the recording.
        simulation.machine.repeats._unpriced.append(self._tape.unpriced)

    @override
    def run_worker(self, worker: Worker, program: Program, place: SimulatedPlace) -> None:
        track = self._tape.tracks[place.rank]
        player = RankPlayer(worker, place, track)
        for position, request in enumerate(track.requests):
            if player.make_request(request) != request.answer:
                when = f"after {position / len(track.requests):.0%} of its requests"
                message = f"rank {place.rank} gets another answer from `{request.method}` {when}"
                place._machine.engine.fail(message, placed=True)
        place.measures = track.measures | place.measures
        place.interleaving = track.interleaving


class RankPlayer:
    """Makes the requests of one rank. Those that had tensors get meta tensors, which have a shape and no values."""

    def __init__(self, worker: Worker, place: SimulatedPlace, track: Track) -> None:
        self._worker = worker
        self._place = place
        self._activity = place._machine.engine.current
        self._objects = list_objects(worker)
        # The latest results of `DeviceStream.mark`; see `ObjectHandle`.
        self._marks: deque[Signal] = deque(maxlen=KEPT_MARKS)
        self._works: deque[ExchangeWork] = deque(maxlen=track.kept_exchanges)  # the latest collectives and messages
        self._num_collectives = Counter[Channel]()
        self._part: ExchangePart | None = None  # the result of the last `meet` or `post`, which `start` takes

    def make_request(self, request: Request) -> object:
        """Make a request, and return its answer. A new mark, channel or stream is stored for later requests instead."""
        target = self if request.target is None else self._decode(request.target)
        self._activity.uncharged = request.uncharged  # above 0 if the rank made the request off the clock
        result = getattr(target, request.method)(*map(self._decode, request.arguments), **dict(request.options))
        self._activity.uncharged = 0
        if isinstance(result, Signal):
            self._marks.append(result)
            return None
        if isinstance(result, Channel | DeviceStream):
            self._objects.append(result)
            return None
        return result

    def compute(self, charges: bytes) -> None:
        """Charge operators one by one, so that each gets its own jitter and the sums round as in a true run."""
        charge = self._place.timelines.charge
        for launch_s, run_s in struct.iter_unpack("dd", charges):  # two doubles for each operator
            charge(launch_s, run_s)

    def pay(self) -> None:
        """Pay a deferred charge, which reading the rank's clock does as a side effect."""
        self._activity.now()

    def meet(self, channel: Channel, rank: int, described: tuple, *rest: Any) -> None:
        """Call the next collective of a group. `described` has its `RankCall`'s fields, and `rest` is passed on."""
        operation, shapes, input_bytes, gives, targets = described
        inputs = [_make_tensor(TapedTensor(torch.uint8, (size_bytes,))) for size_bytes in input_bytes]
        call = values.RankCall(operation, list(map(_make_tensor, shapes)), inputs, gives=gives, targets=targets)
        self._part = channel.meet(self._num_collectives[channel], rank, call, values.nothing, *rest)
        self._num_collectives[channel] += 1

    def post(
        self, channel: Channel, sends: bool, rank: int, peer: int | None, tag: int, shape: TapedTensor, *rest: Any
    ) -> None:
        """Post a send or a receive. `rest` are the last arguments of `Channel.post`, from the route on."""
        self._part = channel.post(sends, rank, peer, tag, _make_tensor(shape), *rest).part

    def start(self, method: str, *rest: Any) -> None:
        """Start the last collective or message by the device's `work` or `host_work`. `rest` begins with a timeout."""
        tensors = ()
        source = None  # this and `tensors` only serve the results of the work, which a play never reads
        self._works.append(getattr(self._place.timelines, method)(self._part, tensors, source, *rest))

    def wait(self, position: int, timeout_s: float) -> int | None:
        """Wait for an exchange (-1 is the latest). Return its sender if it is a receive from any rank, else None."""
        work: Any = self._works[position]
        work._block(timeout_s)
        return get_sender(work._part)

    def has_ended(self, position: int) -> bool:
        """Return whether one of the latest exchanges is known to have ended by the rank's time."""
        return self._works[position]._part.ended.at_s <= self._activity.local_s

    def add_unread(self, counter: str, amount: int) -> None:
        """Add to a counter whose value does not affect the training."""
        self._place.add(counter, amount)

    def observe(self, samples: int, updates: int) -> tuple[int, int]:
        """Count a step, take the snapshots that are due, and return the run's counts."""
        observer = self._worker._observer
        observer.observe(_PARAMETERS, samples, updates, _INDICES)
        return observer.samples, observer.updates

    def end_interval(self) -> tuple[bool, bool]:
        """End an interval of training. Return whether it was the last, and whether the run has ended early."""
        state = self._worker.state
        is_last = state._end_interval()
        return is_last, state.has_ended

    def _decode(self, value: Any) -> Any:
        """Return the object of this simulation that an `ObjectHandle` stands for, and any other value as it is."""
        if type(value) is not ObjectHandle:
            return value
        return self._marks[value.position] if value.position < 0 else self._objects[value.position]


@lru_cache(4096)
def _make_tensor(shape: TapedTensor) -> torch.Tensor:
    with values.unwatched(()):
        return torch.empty(shape.sizes, dtype=shape.dtype, device="meta")
