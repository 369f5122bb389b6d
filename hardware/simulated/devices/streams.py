"""An accelerator: the host issues work ahead, and streams execute it.

A stream is a FIFO of computations, records of events, waits and exchanges. Its tasks are timed one after the other, up
to a wait whose end is not known yet; only the ends of exchanges need SimPy. An exchange goes on the stream of its lane,
behind the work of the current stream, and `wait` makes the current stream wait for its end, while the host continues.
ProcessGroupNCCL uses CUDA streams in the same way. The messages of a batch begin together.

Values are computed when they are issued. A host that waits for an exchange is held, without spending virtual time,
until its peers have called it and the values are there. It may then issue work at its own, earlier virtual time.

A collective takes a fraction of the device from concurrent kernels. Its end is not known when those kernels are
evaluated, so a stream adds the lost time when it first waits for something that comes after the collective. Kernels of
different streams share the device too; see engines.py.
"""
# mypy: disable-error-code="call-arg, override"

from abc import ABC, abstractmethod
from collections import defaultdict, deque
from collections.abc import Callable, Hashable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from math import inf
from typing import Any, override

import torch
import torch.distributed as dist

from hardware.simulated.communication.exchange import ExchangePart
from hardware.simulated.communication.values import is_fake
from hardware.simulated.costs.pace import Pace
from hardware.simulated.devices.device import Device, ExchangeTimedOut
from hardware.simulated.devices.engines import ComputeEngine, CopyEngine
from hardware.simulated.engine.activity import Activity, Signal, TimedOut
from hardware.simulated.engine.engine import Engine

Task = Callable[["DeviceStream"], None]  # times one piece of work when the stream reaches it


class Mark(Signal):
    """The signal that a stream has reached a point.

    Attributes:
        behind_s: `DeviceStream.behind_s` at that point.
    """

    __slots__ = ("behind_s",)
    behind_s: float


class StreamCalls(ABC):
    """The methods that torch calls on a stream."""

    device: Any

    @abstractmethod
    def put(self, signal: Signal) -> None:
        """Make the stream wait for a signal."""

    @abstractmethod
    def mark(self) -> Signal:
        """Return a signal that happens when all earlier work has ended, no earlier than now."""

    def wait_stream(self, stream: StreamCalls) -> None:
        """Make this stream wait for all work issued to another stream so far."""
        self.put(stream.mark())

    def wait_event(self, event: StreamEvent) -> None:
        """Make this stream wait for the event, if the event was recorded."""
        if event.signal is not None:
            self.put(event.signal)

    def record_event(self, event: StreamEvent | None = None) -> StreamEvent:
        """Record an event behind all work of this stream."""
        event = event or StreamEvent(self.device)
        event.record(self)
        return event

    def synchronize(self) -> None:
        """Let the host wait for all work of this stream."""
        self.device.block(self.mark())

    def is_capturing(self) -> bool:
        """Return False, since CUDA graphs are not simulated."""
        return False

    def query(self) -> bool:
        """Return whether all work of this stream has ended by the host's time."""
        return self.device.passed(self.mark())


class DeviceStream(StreamCalls):
    """One stream of a device.

    Args:
        carries: whether it is a communication stream, whose waits do not count as waits of the device.

    Attributes:
        end_s: virtual time at which all work that has been evaluated so far ends.
        behind_s: the end of the last exchange that this work has waited for, directly or through other streams.
    """

    def __init__(self, device: StreamDevice, carries: bool = False) -> None:
        self.device = device
        self.end_s = self.behind_s = 0.0
        self.made_up = 0  # for how many of `device.collectives` this stream has made up the compute time that it lost
        self.computing = device.account.stream()
        self._waiting = None if carries else device.account.waiting
        self._tasks: deque[tuple[Signal | Task, float]] = deque()  # tasks, and when they were issued

    @override
    def put(self, task: Signal | Task) -> None:
        self._tasks.append((task, self.device.host_s()))
        if len(self._tasks) == 1:  # otherwise `_advance` comes to it after the earlier tasks
            self._advance()

    def compute(self, seconds: float, issued_s: float) -> None:
        """Append a computation, which begins no earlier than it is issued."""
        now_s = self.device.host_s()  # this may issue a deferred charge, which comes first
        if self._tasks:
            self._tasks.append((lambda stream: stream._run_kernel(seconds, issued_s), now_s))
        else:  # most kernels have nothing to wait for
            self._run_kernel(seconds, issued_s)

    def _run_kernel(self, seconds: float, issued_s: float) -> None:
        device = self.device
        begin_s = max(self.end_s, issued_s)
        alone_s = device.pace.stretch(seconds, begin_s)
        self.end_s = begin_s + alone_s + device.kernels.delay_s(self, begin_s, alone_s)
        self.computing.add(begin_s, self.end_s)

    @override
    def mark(self) -> Signal:
        signal = Mark()
        issued_s = self.device.host_s()

        def reach(stream: DeviceStream) -> None:
            signal.behind_s = stream.behind_s
            signal.happen(max(stream.end_s, issued_s))

        self.put(reach)
        return signal

    def _advance(self) -> None:
        """Evaluate the tasks in order, up to a signal that has not happened yet, and go on when it happens."""
        while self._tasks:
            task, issued_s = self._tasks[0]
            if not isinstance(task, Signal):
                task(self)
            elif task.happened:
                # A mark passes on the last exchange that its stream has waited for. Other signals count by their time.
                self.behind_s = max(self.behind_s, task.behind_s if isinstance(task, Mark) else task.at_s)
                self._add_lost_time()
                self._record_wait(max(self.end_s, issued_s), task.at_s)
            else:
                task.then(self._advance)
                return
            self._tasks.popleft()

    def _add_lost_time(self) -> None:
        """Add the compute time that this stream has lost to concurrent collectives that have now ended."""
        collectives = self.device.collectives
        share = self.device.share
        while self.made_up < len(collectives):
            begin_s, end_s = collectives[self.made_up]
            if end_s > self.behind_s:  # the stream has not waited for this collective yet
                break
            self.made_up += 1
            if overlap_s := self.computing.within(begin_s, end_s):
                # the catch-up computation is slowed too, until the collective ends
                lost_s = share * min(overlap_s / (1 - share), overlap_s + max(0.0, end_s - self.end_s))
                self.computing.add(self.end_s, self.end_s + lost_s)
                self.end_s += lost_s

    def _record_wait(self, begin_s: float, end_s: float) -> None:
        self.end_s = max(self.end_s, end_s)
        if self._waiting is not None and begin_s < end_s:
            self._waiting.add(begin_s, end_s)


class StreamEvent:
    """A point in a stream, with the methods that torch calls on an event."""

    def __init__(self, device: Any) -> None:
        self.device = device
        self.signal: Signal | None = None  # the signal of the last record

    def record(self, stream: StreamCalls | None = None) -> None:
        """Record the event after all work issued to `stream`, or to the current stream."""
        self.signal = (stream or self.device.current_stream()).mark()

    def wait(self, stream: StreamCalls | None = None) -> None:
        """Make `stream`, or the current stream, wait for the event."""
        (stream or self.device.current_stream()).wait_event(self)

    def synchronize(self) -> None:
        """Let the host wait for the event."""
        if self.signal is not None:
            self.device.block(self.signal)

    def query(self) -> bool:
        """Return whether the event has completed by the host's time, or was never recorded."""
        return self.signal is None or self.device.passed(self.signal)

    def elapsed_time(self, end: StreamEvent) -> float:
        """Return the milliseconds between two events, after waiting for both."""
        self.synchronize()
        end.synchronize()
        assert self.signal is not None and end.signal is not None
        return (end.signal.at_s - self.signal.at_s) * 1e3


class StreamDevice(Device):
    """An accelerator with a host thread that issues its work.

    Args:
        launch_s: seconds in which the host issues an exchange.
        share: the fraction of the device that a collective takes while it runs, in [0, 1).

    Attributes:
        collectives: the virtual times at which collectives with a share began and ended, in the order of their ends.
        copy_bytes_per_s, pinned_bytes_per_s: the bandwidth of copies from and to pageable and pinned host memory.
    """

    streams = True
    copy_bytes_per_s = pinned_bytes_per_s = 1.1e10  # an A100's pageable rate, for a device that describes no GPU

    def __init__(self, engine: Engine, pace: Pace, launch_s: float, share: float = 0.0) -> None:
        super().__init__(engine)
        self.pace = pace
        self.share = share
        self.collectives: list[tuple[float, float]] = []
        self.kernels = ComputeEngine()
        self._launch_s = launch_s
        self._copying = defaultdict[bool, CopyEngine](lambda: CopyEngine(self.account.stream()))  # by `to_host`
        self._default = DeviceStream(self)
        self.all_streams = [self._default]
        self._lanes: dict[Hashable, DeviceStream] = {}
        self._launched = Signal()  # happens when the lane reaches the last exchange or batch that was issued
        self._open: dict[ExchangePart, float] = {}  # pending exchanges and their timeouts, in the order of issue
        self._current: dict[Activity, DeviceStream] = {}

    @override
    def charge(self, launch_s: float, run_s: float) -> None:
        activity = self._engine.current
        if not activity.uncharged:
            begin_s = activity.local_s
            activity.charge(launch_s)
            self.account.issuing.add(begin_s, activity.local_s)
            if run_s:
                self.current_stream().compute(run_s, activity.local_s)

    def transfer(self, launch_s: float, run_s: float, to_host: bool) -> None:
        """Issue a copy between the host and the device, which runs concurrently with the kernels of other streams."""
        self.charge(launch_s, 0.0)
        self.current_stream().put(partial(self._copying[to_host].run, run_s, self.host_s()))

    def read(self) -> None:
        """Make the host wait for the current stream, so that the host can read a tensor's values."""
        if not self._engine.current.uncharged:
            self.current_stream().synchronize()

    @override
    def work(
        self,
        part: ExchangePart,
        tensors: Sequence[torch.Tensor],
        source: Callable[[], int],
        timeout_s: float,
        blocks: bool = False,
    ) -> dist.Work:
        self.charge(self._launch_s, 0.0)
        lane = self._get_lane(part.lane)
        issued_s = self.host_s()
        dies_s = self._engine.current.dies_s
        self._open[part] = timeout_s
        part.ended.then(partial(self._record_end, part))

        # The exchange is launched behind the work of the current stream, or together with the rest of its batch.
        if not part.joins:
            lane.wait_stream(self.current_stream())
            self._launched = lane.mark()
        launched = self._launched
        if part.buffered:  # a buffered send queues only behind earlier sends to its peer
            lane = self._get_lane((part.lane, "buffer", part.peer))
            lane.put(launched)
            launched = lane.mark()

        def begin() -> None:
            begin_s = max(launched.at_s, issued_s)
            if begin_s < dies_s:
                part.begin(begin_s)

        launched.then(begin)
        lane.put(part.ended)  # later exchanges of the lane wait for this one
        return self._make_work(part, tensors, source, timeout_s, partial(self._let_stream_wait, part, blocks))

    def _get_lane(self, key: Hashable) -> DeviceStream:
        if key not in self._lanes:
            self._lanes[key] = self.new_stream(carries=True)
        return self._lanes[key]

    def copy(self, size_bytes: int) -> None:
        """Copy between the device and pageable host memory. The host waits for the current stream and the copy."""
        self.charge(self._launch_s, 0.0)
        self.read()
        activity = self._engine.current
        begin_s = activity.now()
        activity.charge(size_bytes / self.copy_bytes_per_s)
        self.account.communicating.add(begin_s, activity.local_s)

    def handed(self, tensor: torch.Tensor) -> torch.Tensor:
        """Return a copy of a tensor that is sent, since the sender's host continues, and may overwrite the tensor."""
        if is_fake(tensor):
            return tensor
        with self._engine.uncharged():
            return tensor.detach().clone()

    @override
    def synchronize(self, collectives: bool = True) -> None:
        """Let the host wait for all streams. Without `collectives`, it skips the lanes of pending collectives."""
        skipped_lanes: list[DeviceStream | None] = []
        if not collectives:
            skipped_lanes = [self._lanes.get(part.lane) for part in self._open if not part.is_message]
        marks = [stream.mark() for stream in self.all_streams if stream not in skipped_lanes]
        for signal in marks:
            self.block(signal)

    @override
    def mark(self) -> Signal:
        return self.current_stream().mark()

    def new_stream(self, carries: bool = False) -> DeviceStream:
        """Create a new, idle stream."""
        stream = DeviceStream(self, carries)
        self.all_streams.append(stream)
        return stream

    def current_stream(self) -> DeviceStream:
        """Return the stream to which the current activity issues work."""
        return self._current.get(self._engine.current, self._default)

    @contextmanager
    def stream(self, stream: DeviceStream | None) -> Iterator[None]:
        """Let the current activity issue its work in this block to `stream`; None changes nothing."""
        before = self.current_stream()
        self.issue_to(stream or before)
        try:
            yield
        finally:
            self.issue_to(before)

    def issue_to(self, stream: DeviceStream) -> None:
        """Let the current activity issue its work to `stream` from now on."""
        self._current[self._engine.current] = stream

    def host_s(self) -> float:
        """Return the host's virtual time."""
        return self._engine.current.now()

    def block(self, signal: Signal) -> None:
        """Let the host wait for a signal.

        Raises:
            ExchangeTimedOut: if an exchange on one of the streams takes too long.
        """
        while True:
            part, timeout_s = next(iter(self._open.items()), (None, inf))  # the oldest pending exchange may time out
            try:
                self._engine.wait(signal, self._describe_wait, timeout_s=timeout_s)
                return
            except TimedOut:
                self._engine.sync()
            if part is not None and not part.ended.happened:  # otherwise the device is still computing
                raise self._abort_exchange(part, timeout_s)

    def hold(self, part: ExchangePart, timeout_s: float) -> None:
        """Block the host until the result tensors of an operation are filled, without spending virtual time.

        Raises:
            ExchangeTimedOut: if the wait times out, or the operation has been aborted.
        """
        if part.gives:
            return
        if part.ended.happened and not part.valued.happened:
            raise self._abort_exchange(part, timeout_s)
        try:
            self._engine.wait(part.valued, part.waited_for, timed=False, timeout_s=timeout_s)
        except TimedOut:
            raise self._abort_exchange(part, timeout_s) from None

    def _let_stream_wait(self, part: ExchangePart, blocks: bool, timeout_s: float) -> None:
        """Make the current stream wait for an exchange, and for a barrier the host too, as ProcessGroupNCCL does."""
        self.hold(part, timeout_s)
        stream = self.current_stream()
        stream.put(part.ended)
        if blocks:
            stream.synchronize()

    def _abort_exchange(self, part: ExchangePart, timeout_s: float) -> ExchangeTimedOut:
        """Abort an exchange, as ProcessGroupNCCL's watchdog does, so that the stream continues."""
        error = ExchangeTimedOut(part, timeout_s, self.host_s())
        if not part.ended.happened:
            part.ended.happen(self.host_s())
        return error

    def _describe_wait(self) -> str:
        part = next(iter(self._open), None)
        return "its device" if part is None else f"its device, which waits for {part.waited_for()}"

    def _record_end(self, part: ExchangePart) -> None:
        del self._open[part]
        self.account.exchanged(part)
        if self.share and part.slows_kernels and part.began_s < part.ended.at_s:
            self.collectives.append((part.began_s, part.ended.at_s))
