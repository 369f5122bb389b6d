"""The streams and events of `torch.cuda`, with CUDA's arguments and errors, built on those of the simulated device."""

import threading
from itertools import count
from typing import Any, ClassVar, Self

import torch

from hardware.launcher.simulated.cuda.refusals import refused
from hardware.launcher.simulated.ranks.device import RankAccelerator, RankStream
from hardware.launcher.simulated.ranks.engine import KnownSignal, in_main_thread
from harness.errors import UserError

_POOL = 32  # streams of each priority, which torch hands out in turn (kStreamsPerPool of CUDAStream.cpp)
_PRIORITIES = (0, -3)  # the lowest and the highest
_CUDA = 1  # torch's number of the type of device


class Streams:
    """The streams of a rank, and the one that each thread issues to. Only the main thread's work takes time."""

    def __init__(self, device: RankAccelerator) -> None:
        self.device = device
        self.by_id = {0: device.default}
        self._pool: dict[tuple[int, int], RankStream] = {}  # by priority and position in the pool
        self._turns = {priority: count() for priority in range(_PRIORITIES[1], 1)}  # counts the calls of `new`
        self._thread = threading.local()

    def new(self, priority: int) -> int:
        """Return the number of the next stream of the pool."""
        key = priority, next(self._turns[priority]) % _POOL
        if key not in self._pool:
            self._pool[key] = stream = self.device.new_stream()
            self.by_id[stream.number] = stream
        return self._pool[key].number

    def current(self) -> int:
        """Return the number of the calling thread's stream."""
        if not in_main_thread():
            return getattr(self._thread, "number", 0)
        stream = self.device.current_stream()
        self.by_id[stream.number] = stream  # torch.cpu.Stream may have made it
        return stream.number

    def choose(self, stream_id: int, device_index: int, device_type: int) -> None:
        """Let the calling thread issue to a stream."""
        torch.cuda.set_device(device_index)
        if in_main_thread():
            self.device.issue_to(self.by_id[stream_id])
        else:
            self._thread.number = stream_id


class Stream:
    """A stand-in for `torch.cuda.Stream` and `torch.Stream`, which document it."""

    streams: ClassVar[Streams]  # the rank's streams, which the function `streams` sets

    def __init__(
        self,
        device: Any = None,
        priority: int = 0,
        *,
        stream_id: int | None = None,
        device_index: int | None = None,
        device_type: int = _CUDA,
    ) -> None:
        if str(device) == "cpu":
            raise UserError("torch.Stream cannot be simulated: use torch.cpu.Stream() and torch.cpu.stream, or cuda")
        torch.cuda.init()
        index = device_index if device is None else _get_device_index(device)
        self.device_index = torch.cuda.current_device() if index is None else index
        self.device_type = _CUDA
        self.device = torch.device("cuda", self.device_index)
        self.priority = max(_PRIORITIES[1], min(priority, _PRIORITIES[0]))
        self.stream_id = self.streams.new(self.priority) if stream_id is None else stream_id
        self.cuda_stream = self.native_handle = self.stream_id  # 0 for the default stream, as in CUDA
        self._entered: list[Any] = []  # the contexts of the open `with` blocks on this stream

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Stream) and (self.stream_id, self.device) == (other.stream_id, other.device)

    def __hash__(self) -> int:
        return hash((self.stream_id, self.device))

    def __repr__(self) -> str:
        return f"<torch.cuda.Stream device={self.device} cuda_stream={self.cuda_stream:#x}>"

    def __enter__(self) -> Self:
        self._entered.append(torch.cuda.stream(self))  # type: ignore[arg-type]
        self._entered[-1].__enter__()
        return self

    def __exit__(self, *error: object) -> None:
        self._entered.pop().__exit__(*error)

    @staticmethod
    def priority_range() -> tuple[int, int]:
        """Return the lowest and the highest priority. Priorities change no time here."""
        return _PRIORITIES

    def mark(self) -> KnownSignal:
        """Return a signal that happens when all work so far has ended."""
        return self.streams.by_id[self.stream_id].mark()

    def wait_event(self, event: Event) -> None:
        """Let later work wait for an event, if it was recorded."""
        if event.signal is not None:
            self.streams.by_id[self.stream_id].put(event.signal)

    def wait_stream(self, stream: Stream) -> None:
        """Let later work wait for all work that another stream has been given."""
        self.streams.by_id[self.stream_id].put(stream.mark())

    def record_event(self, event: Event | None = None) -> Event:
        """Record an event behind all work of this stream."""
        event = Event() if event is None else event
        event.record(self)
        return event

    def query(self) -> bool:
        """Return whether all work has ended."""
        return self.streams.device.passed(self.mark())

    def synchronize(self) -> None:
        """Let the host wait for all work."""
        self.streams.device.block(self.mark())

    def is_capturing(self) -> bool:
        """Return False, since CUDA graphs are refused."""
        return False


class Event:
    """A stand-in for `torch.Event`, which documents it."""

    ipc_handle = from_ipc_handle = refused("an event that processes share", "use a collective")

    def __init__(
        self, device: Any = None, *, enable_timing: bool = False, blocking: bool = False, interprocess: bool = False
    ) -> None:
        self.signal: KnownSignal | None = None  # happens when the work before the last `record` has ended
        self.device: torch.device | None = None
        self.cuda_event = self.event_id = 0
        self._has_timing = enable_timing or str(device) == "cpu"  # the CPU stands for the accelerator

    def record(self, stream: Stream | None = None) -> None:
        """Record the end of the work that a stream, or the current one, has been given."""
        recorded_on: Any = stream or torch.cuda.current_stream()
        self.signal = recorded_on.mark()
        self.device = recorded_on.device
        self.cuda_event = self.event_id = id(self)

    def wait(self, stream: Stream | None = None) -> None:
        """Let a stream, or the current one, wait for the event."""
        (stream or torch.cuda.current_stream()).wait_event(self)  # type: ignore[arg-type]

    def query(self) -> bool:
        """Return whether it has happened, or was never recorded."""
        return self.signal is None or Stream.streams.device.passed(self.signal)

    def synchronize(self) -> None:
        """Let the host wait for the event."""
        if self.signal is not None:
            Stream.streams.device.block(self.signal)

    def elapsed_time(self, end_event: Event) -> float:
        """Return the milliseconds between two events; the errors are those of c10/cuda/CUDAEvent.h."""
        if not (self._has_timing and end_event._has_timing):
            raise ValueError("Both events must be created with argument 'enable_timing=True'.")
        if self.signal is None or end_event.signal is None:
            raise ValueError("Both events must be recorded before calculating elapsed time.")
        if not (self.query() and end_event.query()):
            raise RuntimeError("Both events must be completed before calculating elapsed time.")
        Stream.streams.device.block(self.signal)  # the rank learns their times
        Stream.streams.device.block(end_event.signal)
        return (end_event.signal.at_s - self.signal.at_s) * 1e3


class CudaEvent(Event):
    """A stand-in for `torch.cuda.Event`, whose arguments differ."""

    def __init__(
        self, enable_timing: bool = False, blocking: bool = False, interprocess: bool = False, external: bool = False
    ) -> None:
        super().__init__(enable_timing=enable_timing)


def streams(device: RankAccelerator) -> dict[str, Any]:
    """Return the classes and functions about streams and events, by their path in torch."""
    Stream.streams = rank_streams = Streams(device)
    return {
        **dict.fromkeys(("cuda.Stream", "cuda.streams.Stream"), Stream),
        **dict.fromkeys(("cuda.Event", "cuda.streams.Event"), CudaEvent),
        "_C._cuda_getCurrentStream": lambda index: (rank_streams.current(), index, _CUDA),
        "_C._cuda_getDefaultStream": lambda index: (0, index, _CUDA),
        "_C._cuda_setStream": rank_streams.choose,
        "_C._cuda_synchronize": device.synchronize,
        "cuda.graphs._cuda_isCurrentStreamCapturing": lambda: False,
    }


def of_the_accelerator() -> dict[str, Any]:
    """Return the classes and functions of streams that name no device, for a process whose accelerator is CUDA."""
    functions = {f"accelerator.{name}": getattr(torch.cuda, name) for name in ("current_stream", "set_stream")}
    return functions | {"accelerator.synchronize": torch.cuda.synchronize, "Stream": Stream, "Event": Event}


def _get_device_index(device: Any) -> int | None:
    return device if isinstance(device, int) else torch.device(device).index
