"""The simulated device of a rank, which schedules its computation and communication in virtual time."""
# mypy: disable-error-code="call-arg, override"

from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from contextlib import suppress
from ctypes import c_double, c_int64, pointer
from datetime import timedelta
from functools import partial
from typing import ClassVar, override

import torch
import torch.distributed as dist

from hardware.simulated.communication.exchange import ExchangePart
from hardware.simulated.costs.pace import Pace
from hardware.simulated.costs.repeats.tally import ChargeTally
from hardware.simulated.devices.account import Account
from hardware.simulated.devices.device_memory import DeviceMemory
from hardware.simulated.devices.futures import ExchangeFuture, Outstanding
from hardware.simulated.devices.interfaces import AnyDevice
from hardware.simulated.devices.processor import RELOADING, AnyPart, Processor
from hardware.simulated.devices.shared_core import UNSHARED, SharedCore
from hardware.simulated.engine.activity import Activity, Signal, TimedOut
from hardware.simulated.engine.engine import Engine
from harness.core.contract.deaths import PeersDied

__all__ = ["RELOADING", "ConnectionLost", "Device", "ExchangeFailed", "ExchangeTimedOut", "ExchangeWork", "HostDevice"]


class ExchangeFailed(dist.DistBackendError, TimedOut):
    """Torch's error for a collective or message that does not complete. It can be sent between processes.

    Attributes:
        missing: the global ranks that had not arrived at the time of the error.
    """

    missing: list[int]
    _sentence: str

    def sentence(self) -> str:
        """Return the error as one sentence for users, which names the cause first."""
        return self._sentence

    def __reduce__(self) -> tuple:
        return _rebuilt, (type(self), str(self), vars(self))


def _rebuilt(kind: type[ExchangeFailed], message: str, attributes: dict[str, object]) -> ExchangeFailed:
    error = kind.__new__(kind, message)
    vars(error).update(attributes)
    return error


class ExchangeTimedOut(ExchangeFailed):
    """Torch's error for a wait that takes too long.

    Args:
        part: the part that did not end.
        timeout_s: virtual seconds of the timeout.
        by_s: virtual time at which the timeout expired.
    """

    def __init__(self, part: ExchangePart, timeout_s: float, by_s: float) -> None:
        cause = part.why(by_s)
        waited = f"it timed out after {timeout_s:g} virtual s of waiting for {part.description}"
        message = f"Timed out waiting {timeout_s * 1e3:.0f}ms of virtual time for {part.description}"
        super().__init__(f"{message}: {cause}" if cause else message)
        self._sentence = f"{cause}; {waited}" if cause else waited
        self.missing = part.missing(by_s)


class ConnectionLost(ExchangeFailed, PeersDied):
    """Torch's error for a broken connection to a rank that has died.

    Args:
        part: the part that will not end.
        by_s: virtual time at which the rank notices.
        origin_s: virtual time from which the run's clock counts.
        dead: the dead ranks that the part needs.
    """

    def __init__(
        self, part: ExchangePart, by_s: float, origin_s: float = 0.0, dead: frozenset[int] = frozenset()
    ) -> None:
        self.dead = dead
        self.is_pending = part.is_from_anyone and part.exchange is None  # a receive that no send has matched yet
        cause = part.why(by_s)
        self.missing = part.missing(by_s)
        run_s = by_s - origin_s
        super().__init__(f"Connection closed by peer at {run_s:.6g} s of virtual time, in {part.description}: {cause}")
        self._sentence = f"{cause}; it lost the connection at {run_s:.6g} s, in {part.description}"


class Device(ABC):
    """The simulated device of one rank, with the timelines of its host and its streams.

    Attributes:
        streams: whether the host issues work ahead, and streams execute it.
        account: records how time is spent.
        futures: futures of exchanges that have no value yet.
        memory: counts the device's memory, if tensors are fake.
        on_exchange: if set, it is called with each new part and the function that waits for it, and returns a wrapper.
    """

    streams: ClassVar[bool]

    def __init__(self, engine: Engine) -> None:
        self.account = Account()
        self.futures = Outstanding(engine)
        self.memory = DeviceMemory()
        self.on_exchange: Callable[[ExchangePart, Callable[[float], None]], Callable[[float], None]] | None = None
        self._engine = engine

    def host_work(
        self, part: ExchangePart, tensors: Sequence[torch.Tensor], source: Callable[[], int], timeout_s: float
    ) -> dist.Work:
        """Let the host take part in an exchange at once, even if its device is busy; see `work`."""
        part.ended.then(partial(self.account.exchanged, part))
        part.begin(self._engine.current.now())
        return self._make_work(part, tensors, source, timeout_s, partial(self._block_host, part))

    def send_after(
        self,
        copied: Signal,
        part: ExchangePart,
        tensors: Sequence[torch.Tensor],
        source: Callable[[], int],
        timeout_s: float,
    ) -> dist.Work:
        """Let the host begin a send once its copy has ended, unless the rank has died by then; see `host_work`."""
        activity = self._engine.current

        def begin() -> None:
            if copied.at_s < activity.dies_s:
                part.begin(copied.at_s)

        part.ended.then(partial(self.account.exchanged, part))
        copied.then(begin)
        return self._make_work(part, tensors, source, timeout_s, partial(self._block_host, part))

    def make_tally(self, factor: float) -> ChargeTally | None:
        """Return the numbers to which `charge` adds for the current activity; None if it does more than that."""
        return None

    def give_way(self) -> None:  # noqa: B027 - the host of an accelerator has cores to spare
        """Offer the worker's core to its background activities."""

    def passed(self, signal: Signal) -> bool:
        """Return whether a signal has happened by the host's time."""
        return self._engine.poll(signal)

    def _make_work(
        self,
        part: ExchangePart,
        tensors: Sequence[torch.Tensor],
        source: Callable[[], int],
        timeout_s: float,
        block: Callable[[float], None],
    ) -> dist.Work:
        if self.on_exchange is not None:
            block = self.on_exchange(part, block)
        return ExchangeWork(self, part, tensors, source, timeout_s, block)

    def _block_host(self, part: ExchangePart, timeout_s: float) -> None:
        """Block the host until the part ends. Raise if it needs a rank that dies, or if the timeout expires."""
        left_s = timeout_s
        if self._engine.deaths and part.breaks():
            give_up_s = self._engine.current.now() + timeout_s
            self._wait_for_times_of_deaths(part, timeout_s)
            for break_s, rank in part.breaks():
                if break_s < give_up_s and self._is_lost(part, break_s, rank):
                    dead = part.senders if part.exchange is None and part.senders else frozenset([rank])
                    raise ConnectionLost(part, self._engine.current.local_s, self._engine.origin_s, dead)
            left_s = give_up_s - self._engine.current.now()
        try:
            self._engine.wait(part.ended, part.waited_for, timeout_s=left_s)
        except TimedOut:
            raise ExchangeTimedOut(part, timeout_s, self._engine.current.local_s) from None

    def _wait_for_times_of_deaths(self, part: ExchangePart, timeout_s: float) -> None:
        """During the set-up, wait until the part ends or the run's clock starts."""
        engine = self._engine
        if engine.held_until is not None:  # this signal happens when the times of deaths become known
            either = Signal()
            for signal in (part.ended, engine.held_until):
                signal.then(partial(engine.happen, either))
            with suppress(TimedOut):
                engine.wait(either, part.waited_for, timeout_s=timeout_s)

    def _is_lost(self, part: ExchangePart, break_s: float, rank: int) -> bool:
        """Wait until the part ends or a dead rank's connection breaks; return whether the part needed that rank."""
        engine = self._engine
        try:
            engine.wait(part.ended, part.waited_for, timeout_s=max(0.0, break_s - engine.current.now()))
        except TimedOut:
            return part.needs(rank, engine.current.local_s)
        return False

    @abstractmethod
    def charge(self, launch_s: float, run_s: float) -> None:
        """Charge a computation to the current activity: `launch_s` to start it, `run_s` to execute it."""

    @abstractmethod
    def read(self) -> None:
        """Wait until the host can read the value of a tensor."""

    @abstractmethod
    def work(
        self,
        part: ExchangePart,
        tensors: Sequence[torch.Tensor],
        source: Callable[[], int],
        timeout_s: float,
        blocks: bool = False,
    ) -> dist.Work:
        """Start this rank's part in an exchange now, and return its `Work` handle.

        Args:
            tensors: the value of the work's future.
            source: returns the group's rank that `tensors` came from, once it is known.
            timeout_s: virtual seconds after which torch would give up.
            blocks: whether `wait` blocks the host, even if the device has streams.
        """

    @abstractmethod
    def handed(self, tensor: torch.Tensor) -> torch.Tensor:
        """Return the tensor that a send reads from, so that the sender may overwrite its own tensor after `wait`."""

    @abstractmethod
    def synchronize(self) -> None:
        """Let the host wait until the device has finished its work."""

    @abstractmethod
    def mark(self) -> Signal:
        """Return a signal that happens when the device has finished all work issued so far."""


class HostDevice(Processor[ExchangePart], Device):
    """A CPU, which issues work and computes on one timeline. `wait` blocks that timeline.

    Args:
        core: the core time that exchanges and background activities take.
    """

    host_work = Device.host_work  # `Processor` leaves this method abstract

    def __init__(self, engine: Engine, pace: Pace, core: SharedCore = UNSHARED) -> None:
        Processor.__init__(self, engine, pace, core)
        Device.__init__(self, engine)
        self._offers = 0  # how often the worker has yielded its core to background activities

    @override
    def make_tally(self, factor: float) -> ChargeTally | None:
        activity = self._engine.current
        if not self._pace.is_even or activity.beside is not None:  # as in the shortcut of `Processor.charge`
            return None
        return ChargeTally(
            uncharged=pointer(c_int64.from_buffer(activity, vars(Activity)["uncharged"].offset)),
            local_s=pointer(c_double.from_buffer(activity, vars(Activity)["local_s"].offset)),
            computed_until_s=pointer(self.account.computing.last_end_s),
            since_exchange_s=pointer(self._since_exchange_s),
            since_collective_s=pointer(self._since_collective_s),
            factor=factor,
        )

    @override
    def _record(self, begin_s: float, end_s: float) -> None:
        self.account.computing.add(begin_s, end_s)

    @override
    def _record_exchange(self, begin_s: float, end_s: float) -> None:
        """In shared memory the core's own work is the exchange, which a real run counts as communication."""
        intervals = self.account.computing if self._core.transport == "gloo" else self.account.communicating
        intervals.add(begin_s, end_s)

    @override
    def _record_call(self, part: ExchangePart, call_s: float, skew_s: float) -> None:
        part.call_s = 0.0 if self._core.transport == "gloo" else call_s
        part.skew_s = skew_s

    @override
    def give_way(self) -> None:
        if self._core.slice_s:
            self._engine.sync()
            self._offers += 1

    @override
    def _block_host(self, part: ExchangePart, timeout_s: float) -> None:
        """Wait for the part, and then for the core, which the worker shares with exchanges and background work."""
        core = self._core
        if not core.prolongs_waits:
            super()._block_host(part, timeout_s)
            return
        began_s = self._engine.current.now()
        super()._block_host(part, timeout_s)
        if core.slice_s and not part.gives:
            self._wait_for_core(began_s + core.slice_s, offers=1 + part.is_from_anyone)
        share = core.message_share if part.is_message else core.core_share
        if lost_s := share * self.account.computing.within(part.began_s, min(began_s, part.ended.at_s)):
            self._occupy(lost_s, for_exchange=True)  # the core catches up on the compute time that the exchange took

    def _wait_for_core(self, until_s: float, offers: int) -> None:
        """Block a background activity until its worker waits, yields the core, or uses up its time slice.

        Args:
            offers: how often the worker must yield. A receive from any rank first needs the core for the sender's
                notice.
        """
        current = self._engine.current
        worker = self._engine.current.beside  # None unless this is a background activity
        enough_offers = self._offers + offers
        while worker and not worker.finished and self._offers < enough_offers:
            blocked_until_s = min(until_s, worker.local_s)
            if current.local_s >= blocked_until_s:
                break
            current.local_s = blocked_until_s
            self._engine.sync()  # the worker may have computed further meanwhile


class ExchangeWork(dist.Work):
    """The `Work` handle of a collective or send/recv in flight.

    Args:
        tensors, source, timeout_s: see `Device.work`.
        block: called with the timeout to wait for the exchange, as the device does.
    """

    def __init__[PartT: AnyPart](
        self,
        device: AnyDevice[PartT],
        part: PartT,
        tensors: Sequence[torch.Tensor],
        source: Callable[[], int],
        timeout_s: float,
        block: Callable[[float], None],
    ) -> None:
        super().__init__()
        self._device = device
        self._part = part
        self._tensors = tensors
        self._source = source
        self._timeout_s = timeout_s
        self._block = block
        self._future: ExchangeFuture | None = None
        self._over = False  # whether `wait` has returned

    def wait(self, timeout: timedelta | None = None) -> bool:
        """Wait for the operation: on a CPU the host waits, and on an accelerator the current stream waits."""
        self._block(timeout.total_seconds() if timeout else self._timeout_s)
        self._over = True
        if self._future is not None:
            self._future.resolve(list(self._tensors))
        return True

    def is_completed(self) -> bool:
        """Return whether the operation has completed by this rank's virtual time."""
        return self._device.passed(self._part.ended)

    def get_future(self) -> torch.futures.Future:
        """Return a future whose value is the operation's tensors."""
        if self._future is None:
            self._future = ExchangeFuture(self, self._part.ended)
            if self._over:
                self._future.resolve(list(self._tensors))
            else:
                self._device.futures.add(self._future)
        return self._future

    def _source_rank(self) -> int:
        return self._source()
