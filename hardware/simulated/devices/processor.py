"""Charges a CPU's time for computing and for starting collectives and messages, using only its rank's clock."""

from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from ctypes import c_double
from typing import ClassVar, Protocol

import torch
import torch.distributed as dist

from hardware.simulated.costs.pace import Pace
from hardware.simulated.devices.shared_core import SharedCore
from hardware.simulated.engine.activity import Signal
from hardware.simulated.engine.timekeeper import Timekeeper

RELOADING = 0.5  # the longest cache refill after a computation, as a fraction of its time; assumed


class AnyPart(Protocol):
    """A rank's part in an exchange."""

    @property
    def ended(self) -> Signal:
        """The signal that happens when this part has completed."""

    @property
    def is_message(self) -> bool:
        """Whether this part is one side of a message, and not a part in a collective."""


class Processor[PartT: AnyPart](ABC):
    """A CPU, which issues and computes on one timeline. `Device` documents the methods."""

    streams: ClassVar[bool] = False

    def __init__(self, timekeeper: Timekeeper, pace: Pace, core: SharedCore) -> None:
        self._timekeeper = timekeeper
        self._pace = pace
        self._core = core  # the core time that exchanges and background activities take
        # The compute time since the last exchange and collective. Compiled code adds to both; see `ChargeTally`.
        self._since_exchange_s = c_double()
        self._since_collective_s = c_double()

    def charge(self, launch_s: float, run_s: float) -> None:
        """Charge a computation to the current activity."""
        activity = self._timekeeper.current
        seconds = launch_s + run_s
        if activity.uncharged:
            return
        if self._pace.is_even and activity.beside is None:  # a shortcut for `_occupy`; compiled code does the same
            begin_s = activity.local_s
            activity.local_s = end_s = begin_s + seconds
            self._record(begin_s, end_s)
        else:
            self._occupy(seconds)
        self._since_exchange_s.value += seconds
        self._since_collective_s.value += seconds

    def read(self) -> None:  # noqa: B027
        """Do nothing: reading a CPU tensor needs no synchronization."""

    def work(
        self,
        part: PartT,
        tensors: Sequence[torch.Tensor],
        source: Callable[[], int],
        timeout_s: float,
        blocks: bool = False,
    ) -> dist.Work:
        """Charge the overhead of the call, and then start this rank's part in an exchange."""
        core = self._core
        activity = self._timekeeper.current

        # The call takes the core's time, and more of it if computing has evicted the library from the caches.
        called_s = activity.local_s
        call_s = core.call_s + min(core.after_computing_s, RELOADING * self._since_exchange_s.value)
        if call_s:
            self._occupy(call_s, for_exchange=True)
        ready_s = activity.local_s
        self._since_exchange_s.value = 0.0

        # At a collective the rank also waits for others, since equal cores are not equally fast at every moment.
        if core.skew and not part.is_message:
            activity.charge(core.skew * self._since_collective_s.value)
            self._record(activity.local_s, activity.local_s)  # the rank was idle, but the launcher must learn its time
            self._since_collective_s.value = 0.0
        self._record_call(part, ready_s - called_s, activity.local_s - ready_s)
        return self.host_work(part, tensors, source, timeout_s)

    def handed(self, tensor: torch.Tensor) -> torch.Tensor:
        """Return the tensor without a copy, since the sender waits until the tensor has arrived."""
        return tensor

    def passed(self, signal: Signal) -> bool:
        """Return whether a signal has happened by the host's time."""
        return self._timekeeper.poll(signal)

    def synchronize(self) -> None:  # noqa: B027
        """Do nothing: no work is pending."""

    def mark(self) -> Signal:
        """Return a signal that has happened already, at the current time."""
        signal = Signal()
        signal.happen(self._timekeeper.current.now())
        return signal

    def _occupy(self, seconds: float, for_exchange: bool = False) -> None:
        """Let the current activity use the core. A background activity delays its worker if that is computing."""
        activity = self._timekeeper.current
        begin_s = activity.local_s
        worker = activity.beside  # None unless this is a background activity
        activity.charge(self._pace.stretch(seconds, begin_s))
        record = self._record_exchange if for_exchange else self._record
        record(begin_s, activity.local_s)
        if worker is None or not self._core.slice_s:  # without slices, background activities have cores of their own
            return
        if not worker.finished and worker.local_s >= begin_s:
            before_s = worker.local_s
            worker.local_s = before_s + activity.local_s - begin_s
            self._record(before_s, worker.local_s)

    def _record_exchange(self, begin_s: float, end_s: float) -> None:
        """Record that the core has worked for an exchange. By default that counts as computing."""
        self._record(begin_s, end_s)

    def _record_call(self, part: PartT, call_s: float, skew_s: float) -> None:  # noqa: B027
        """Record for the timeline how long the call of an exchange took, and the wait for slower ranks after it."""

    @abstractmethod
    def host_work(
        self, part: PartT, tensors: Sequence[torch.Tensor], source: Callable[[], int], timeout_s: float
    ) -> dist.Work:
        """Take part in an exchange at once."""

    @abstractmethod
    def _record(self, begin_s: float, end_s: float) -> None:
        """Record that the host has computed from `begin_s` to `end_s`."""
