"""Slows a real worker on a CPU: before each batch and each communication it sleeps in proportion to its computing."""

import threading
from collections.abc import Callable, Mapping

from hardware.real.timing.cpu_time import read_cpu_time
from hardware.real.timing.host_clock import HostClock
from harness.errors import require


def check_stragglers(stragglers: Mapping[int, float], num_ranks: int) -> None:
    """Refuse, with a `UserError`, ranks that do not exist and factors that would make a worker faster."""
    for rank, factor in stragglers.items():
        require(0 <= rank < num_ranks, "hardware.stragglers", f"must name ranks below {num_ranks}", rank)
        require(factor >= 1, "hardware.stragglers", "must have factors >= 1 on real hardware", factor)


class Straggler:
    """Makes the creating thread `factor` times as slow. It sleeps by `spend`, which the run counts as computing."""

    def __init__(self, factor: float, clock: HostClock, spend: Callable[[float], None]) -> None:
        self._factor = factor
        self._clock = clock
        self._spend = spend
        self._thread = threading.get_ident()
        self._paid_s = self._read_computed_s()  # the reading of CPU time up to which the thread has done its sleeping

    def lag(self) -> None:
        """Sleep in proportion to the CPU time since the last call. Background activities are not slowed."""
        if threading.get_ident() == self._thread and not self._clock.is_paused:
            self._spend((self._factor - 1) * (self._read_computed_s() - self._paid_s))
            self._paid_s = self._read_computed_s()

    def forget_work(self) -> None:
        """Do not sleep for the CPU time so far."""
        self._paid_s = self._read_computed_s()

    def _read_computed_s(self) -> float:
        return read_cpu_time() - self._clock.paused_cpu_s
