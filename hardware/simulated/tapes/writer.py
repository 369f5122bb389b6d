"""Writes the requests of one rank on its track, and keeps a tape within its memory."""

import pickle
from array import array
from collections.abc import Callable, Mapping
from typing import Any

from hardware.simulated.communication.channel import Channel
from hardware.simulated.devices.streams import DeviceStream
from hardware.simulated.engine.activity import Activity, Signal
from hardware.simulated.tapes.tape import KEPT_MARKS, ObjectHandle, Request, RunTape, Track

MOST_BYTES = 2**27  # a larger tape is given up
POINTER_BYTES = 8  # a request that equals an earlier one takes this much
OBJECT_BYTES = 400  # a new request takes about this much more memory than its pickle has bytes


class DistinctRequests:
    """The different requests of all ranks, of which most runs have few."""

    def __init__(self, tape: RunTape) -> None:
        self._tape = tape
        self._requests: dict[Request, Request] = {}
        self._size_bytes = 0

    def store(self, request: Request) -> Request:
        """Return the first request that was equal to this one, and spoil the tape if it grows too large."""
        first = self._requests.setdefault(request, request)
        self._size_bytes += POINTER_BYTES
        if first is request:
            self._size_bytes += OBJECT_BYTES + len(pickle.dumps(request))
        if self._size_bytes > MOST_BYTES:
            self._tape.spoil(f"its tape would take more than {MOST_BYTES / 2**20:g} MiB")
            self._requests.clear()
        return first


class Writer:
    """Writes the track of one rank.

    Args:
        objects: the result of `list_objects`.

    Attributes:
        inside: the name of the request that the rank is making, or "". A play repeats the calls within it by itself.
        charges_s: the launch time and the run time of each operator since the last request, in turns.
        num_exchanges: the collectives and messages that the rank has begun.
    """

    def __init__(self, tape: RunTape, distinct: DistinctRequests, activity: Activity, objects: list[Any]) -> None:
        self._tape = tape
        self._distinct = distinct
        self.activity = activity
        self.track = Track()
        self.inside = ""
        self.charges_s: list[float] = []
        self.num_exchanges = 0
        self._handles = {id(target): ObjectHandle(position) for position, target in enumerate(objects)}
        self._marks: dict[Signal, int] = {}  # the latest marks with their numbers, the oldest first
        self._num_marks = 0

    def call(self, name: str, method: Callable[..., Any], /, *arguments: Any, **options: Any) -> Any:
        """Return the result of a method, whose own calls are not written. An error spoils the tape."""
        outer = self.inside
        self.inside = name
        try:
            return method(*arguments, **options)
        except BaseException as error:
            self._tape.spoil(f"`{name}` has raised {type(error).__name__}")
            raise
        finally:
            self.inside = outer

    def write_call(self, target: Any, method: str, arguments: tuple, options: Mapping[str, Any], result: Any) -> None:
        """Write a call that a play can make as it is. A channel, a stream or a mark that it returns gets a handle."""
        handle = self.encode(target)
        arguments = tuple(map(self.encode, arguments))
        answer = None
        if isinstance(result, Signal):
            self._add_mark(result)
        elif isinstance(result, Channel | DeviceStream):
            self._handles[id(result)] = ObjectHandle(len(self._handles))
        else:
            answer = result
        self.write_charges()
        self._append(Request(handle, method, arguments, tuple(options.items()), self.activity.uncharged, answer))

    def write_for_player(self, method: str, *arguments: Any, answer: object = None) -> None:
        """Write a request that a method of `RankPlayer` makes."""
        self.write_charges()
        self._append(Request(None, method, arguments, (), self.activity.uncharged, answer))

    def write_charges(self) -> None:
        """Write the operators since the last request, as one request."""
        if self.charges_s:
            self._append(Request(None, "compute", (array("d", self.charges_s).tobytes(),), (), 0, None))
            self.charges_s = []

    def encode(self, value: Any) -> Any:
        """Return a plain value as it is, and the handle of an object. Any other object spoils the tape."""
        if value is None or isinstance(value, int | float | str | tuple):
            return value
        if isinstance(value, Signal) and value in self._marks:
            return ObjectHandle(self._marks[value] - self._num_marks)
        if id(value) not in self._handles:
            self._tape.spoil(f"a rank uses a {type(value).__name__} that a tape cannot name")
        return self._handles.get(id(value))

    def count_back(self, number: int) -> int:
        """Return the negative index of one of the rank's exchanges among those so far."""
        self.track.kept_exchanges = max(self.track.kept_exchanges, self.num_exchanges - number)
        return number - self.num_exchanges

    def _add_mark(self, mark: Signal) -> None:
        self._marks[mark] = self._num_marks
        self._num_marks += 1
        if len(self._marks) > KEPT_MARKS:
            del self._marks[next(iter(self._marks))]

    def _append(self, request: Request) -> None:
        self.track.requests.append(self._distinct.store(request))
