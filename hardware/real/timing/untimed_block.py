"""Takes exactly the time of a block of `worker.off_the_clock()` off the run's clock, on real ranks.

    rank 0    step | waits ..... | diagnostics | waits | step
    rank 1    step ............. | diagnostics ....... | step
                                 |<--- off the clock ->|

Rank 0's first wait stays on the clock, since rank 1 is still training. So before a group's first collective its ranks
find out when the last of them has entered the block. They also leave the block together, since a rank that went ahead
would wait on the clock for the others' diagnostics.
"""

import time
from collections.abc import Callable

from hardware.real.timing.host_clock import HostClock

Maximum = Callable[[float], float]  # returns the largest value that any rank of a group has passed, unmetered


class UntimedBlock:
    """One block of one rank. Create it as soon as the clock has been paused."""

    def __init__(self, clock: HostClock) -> None:
        self._clock = clock
        self._paused_since_s = time.perf_counter()
        self._groups: dict[str, Maximum] = {}

    def join_group(self, name: str, find_maximum: Maximum) -> None:
        """Put the wait for a group's last rank back on the clock, unless this block has used the group before."""
        if name in self._groups:
            return
        self._groups[name] = find_maximum
        start_s = self._clock.start_s  # the same moment on all hosts
        last_s = min(start_s + find_maximum(self._paused_since_s - start_s), time.perf_counter())
        if last_s > self._paused_since_s:
            self._clock.interrupt_pause(self._paused_since_s, last_s)
            self._paused_since_s = last_s

    def leave_groups(self) -> None:
        """Wait until the ranks of all groups that this block has used have ended their blocks."""
        for find_maximum in self._groups.values():
            find_maximum(0.0)  # this collective serves only as a barrier
