"""Starts the run's clock once the set-up of all real ranks has ended. Ranks agree on the moment through counters.

The counter "ready" counts the ranks that have ended their set-up. The counter "setup_ns" is 0 until some rank proposes
a length of the set-up: the last rank that is ready, or one whose patience has run out. All adopt the first proposal.
"""

import time
from typing import override

from hardware.real.control.stragglers import Straggler
from hardware.real.timing.host_clock import HostClock
from harness.core.contract.clock import SETUP_S
from harness.core.contract.place import Place
from harness.core.measuring.measures import Measures

POLL_S = 5e-5  # the shortest sleep of a rank that waits for the others
POLL_FRAC = 0.002  # a sleep lasts this fraction of the wait so far, since the counters may be on another host
NO_SETUP = -1  # the value of the counter "setup_ns" if all time stays on the clock
_NO_PROPOSAL = 0  # its value until a rank has proposed a length


class HostPlace(Place):
    """The part of a real worker's `Place` that takes the set-up off its clock."""

    clock: HostClock
    straggler: Straggler | None = None

    @override
    def hold_events(self) -> None:
        self.clock.is_held = True  # no fault is due until `_agree_on_setup` clears this

    @override
    def start_clock(self, num_ranks: int, patience_s: float) -> float | None:
        came_s = time.perf_counter()
        # Only the first `num_ranks` ranks are waited for. `add` returns the previous value, so adding 0 only reads it.
        is_last = self.rank < num_ranks and self.add("ready", 1) == num_ranks - 1
        while not is_last and self.add("setup_ns", 0) == _NO_PROPOSAL and time.perf_counter() <= came_s + patience_s:
            time.sleep(max(POLL_S, POLL_FRAC * (time.perf_counter() - came_s)))
        elapsed_ns = round(1e9 * (time.perf_counter() - self.clock.start_s))
        setup_s = self._agree_on_setup(max(1, elapsed_ns))  # at least 1, since 0 is `_NO_PROPOSAL`
        if setup_s is not None:
            self._forget_work()
        return setup_s

    @override
    def keep_clock(self) -> float | None:
        return self._agree_on_setup(NO_SETUP)

    def _agree_on_setup(self, proposed_ns: int) -> float | None:
        """Propose a set-up time. Take the first proposal of any rank off this clock, and return it in seconds."""
        setup_ns = self.swap("setup_ns", _NO_PROPOSAL, proposed_ns)  # compare-and-swap; returns the winning proposal
        self.clock.leave_out_setup(max(0, setup_ns) / 1e9)  # 0 seconds for `NO_SETUP`
        return None if setup_ns == NO_SETUP else setup_ns / 1e9

    def _forget_work(self) -> None:
        """Keep the computing so far out of the rank's report."""
        self.clock.forget_cpu_time()
        if self.straggler is not None:
            self.straggler.forget_work()


def setup_span(start_s: float, measures: Measures) -> tuple[float, float]:
    """Return the host times between which the ranks set up, given the measures of rank 0."""
    return start_s, start_s + (measures[SETUP_S].value if SETUP_S in measures else 0.0)
