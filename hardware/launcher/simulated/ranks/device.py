"""A rank's side of its device: it keeps the host's clock, and sends all other work to `Proxy` in the launcher."""

import os
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from typing import override

import torch
import torch.distributed as dist

from hardware.launcher.simulated.ranks.engine import KnownSignal, RankEngine, RankPart, in_main_thread
from hardware.simulated.costs.gpu_meter import end_kernel
from hardware.simulated.costs.pace import Pace
from hardware.simulated.devices.device import ExchangeWork
from hardware.simulated.devices.futures import Outstanding
from hardware.simulated.devices.processor import Processor
from hardware.simulated.devices.shared_core import UNSHARED, SharedCore
from hardware.simulated.devices.streams import StreamCalls
from hardware.simulated.engine.activity import Signal
from hardware.simulated.torch_backend.store import ENDLESS_S, SLOWING

_EAGER_S = 1e-3  # a polling loop starts to back off after this time


class RankHost(Processor[RankPart]):
    """A host whose exchanges take place in the launcher, which also records when the host computes.

    Attributes:
        is_apart: returns whether the script has used a GPU. Until then, tensors on the CPU count as the device's.
        issued_s: the seconds of all kernels and copies that it has given to an accelerator.
    """

    def __init__(self, engine: RankEngine, pace: Pace, core: SharedCore = UNSHARED) -> None:
        super().__init__(engine, pace, core)
        self.engine = engine
        self.futures = Outstanding(engine)
        self.is_apart: Callable[[], bool] = lambda: False
        self.issued_s = 0.0
        self._polls_s = (0.0, -1.0)  # when the current series of failed polls began, and when its latest poll ended

    @override
    def passed(self, signal: Signal) -> bool:
        """Poll a signal. A loop that only polls backs off, so that a long wait takes few polls."""
        activity = self.engine.current
        began_s, last_poll_s = self._polls_s
        if activity.local_s != last_poll_s:  # the script has worked since its last poll, so a new series begins
            began_s = activity.local_s
        if super().passed(signal):
            return True
        if (waited_s := activity.local_s - began_s) > _EAGER_S and in_main_thread():
            if waited_s > ENDLESS_S:
                self.engine.fail(f"deadlock: {activity.name} polls an event or a work that never ends")
            self.engine.sleep(SLOWING * waited_s)  # a small fraction of the time that it has polled so far
        self._polls_s = began_s, activity.local_s
        return False

    @override
    def host_work(
        self, part: RankPart, tensors: Sequence[torch.Tensor], source: Callable[[], int], timeout_s: float
    ) -> dist.Work:
        return self._exchange("host_work", part, tensors, source, timeout_s)

    def _exchange(
        self,
        request: str,
        part: RankPart,
        tensors: Sequence[torch.Tensor],
        source: Callable[[], int],
        timeout_s: float,
        *options: bool,
    ) -> dist.Work:
        self.engine.tell(request, part.ended.number, timeout_s, *options)  # the launcher's device starts the part
        return ExchangeWork(self, part, tensors, source, timeout_s, partial(self._wait, part))

    def _wait(self, part: RankPart, timeout_s: float) -> None:
        self.engine.ask("wait", part.ended.number, timeout_s)

    @override
    def _record(self, begin_s: float, end_s: float) -> None:
        self.engine.spend_until(begin_s, end_s)


class RankStream(StreamCalls):
    """A stand-in for the launcher's stream with this number. `end_kernel` first charges any unfinished fused kernel."""

    def __init__(self, device: RankAccelerator, number: int) -> None:
        self.device = device
        self.number = number
        self.stream_id, self.device_index, self.device_type = number, 0, 1  # FSDP2 of torch 2.15 reads them; 1 is CUDA

    def put(self, signal: Signal) -> None:
        """Let the stream wait for a signal."""
        assert isinstance(signal, KnownSignal)
        end_kernel()
        self.device.engine.tell("put", self.number, signal.number)

    def mark(self) -> KnownSignal:
        """Return a signal that happens when all earlier work of the stream has ended."""
        end_kernel()
        signal = self.device.engine.signal()
        self.device.engine.tell("mark", self.number, signal.number)
        return signal


class RankAccelerator(RankHost):
    """A stand-in for `StreamDevice` in the process of a rank, whose clock is that of the issuing host.

    Args:
        launch_s: seconds in which the host issues an exchange.
    """

    streams = True

    def __init__(self, engine: RankEngine, pace: Pace, launch_s: float) -> None:
        super().__init__(engine, pace)
        self._launch_s = launch_s
        self.default = self._current = RankStream(self, 0)
        self._told = self.default  # the stream that the launcher takes for the current one; see `_tell_stream`
        self._count = 0  # the number of the newest stream
        self._is_forked = False
        os.register_at_fork(after_in_child=partial(setattr, self, "_is_forked", True))

    @override
    def charge(self, launch_s: float, run_s: float) -> None:
        if not self._is_forked:  # a worker of a DataLoader only keeps its own clock
            self._tell_stream()
            self.engine.spend(launch_s, run_s)
            self.issued_s += run_s
        self.engine.current.charge(launch_s)

    def transfer(self, launch_s: float, run_s: float, to_host: bool) -> None:
        """Issue a copy between the host and the device; see `StreamDevice.transfer`."""
        if self._is_timed():
            end_kernel()
            self._tell_stream()
            self.engine.tell("transfer", launch_s, run_s, to_host)
            self.engine.current.charge(launch_s)
            self.issued_s += run_s

    def read(self) -> None:
        """Before a CPU tensor is read, wait for the current stream if such tensors still count as the device's."""
        if not self.is_apart():
            self.wait_for_stream()

    def wait_for_stream(self) -> None:
        """Let the host wait for the current stream."""
        if self._is_timed():
            self._current.synchronize()

    def _is_timed(self) -> bool:
        """Return whether the caller is the rank itself, and not a thread or a process that it has started."""
        return in_main_thread() and not self._is_forked

    @override
    def work(
        self,
        part: RankPart,
        tensors: Sequence[torch.Tensor],
        source: Callable[[], int],
        timeout_s: float,
        blocks: bool = False,
    ) -> dist.Work:
        self._tell_stream()
        work = self._exchange("work", part, tensors, source, timeout_s, blocks)
        self.engine.current.charge(self._launch_s)  # keeps this clock in step with the launcher's, which charges it too
        return work

    @override
    def synchronize(self) -> None:
        end_kernel()
        self.engine.ask("synchronize")

    @override
    def mark(self) -> Signal:
        return self._current.mark()

    def new_stream(self) -> RankStream:
        """Create a new, idle stream."""
        self._count += 1
        self.engine.tell("stream", self._count)
        return RankStream(self, self._count)

    def current_stream(self) -> RankStream:
        """Return the stream that the rank issues to."""
        return self._current

    def issue_to(self, stream: RankStream) -> None:
        """Let the rank issue to a stream from now on."""
        end_kernel()
        self._current = stream

    @contextmanager
    def stream(self, stream: RankStream | None) -> Iterator[None]:
        """Let the rank issue to `stream` in this block; None changes nothing."""
        before, self._current = self._current, stream or self._current
        try:
            yield
        finally:
            self._current = before

    def block(self, signal: KnownSignal) -> None:
        """Let the host wait for a signal."""
        at_s = self.engine.ask("block", signal.number)
        if not signal.happened:
            signal.happen(at_s)

    @override
    def _wait(self, part: RankPart, timeout_s: float) -> None:
        self._tell_stream()
        super()._wait(part, timeout_s)

    def _tell_stream(self) -> None:
        if self._current is not self._told:
            self._told = self._current
            self.engine.tell("current", self._current.number)
