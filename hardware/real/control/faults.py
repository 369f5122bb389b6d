"""Ends a real worker at the time of a fault, which is an injected crash of one rank."""

import math
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from hardware.real.timing.host_clock import HostClock
from harness.core.checkpoints.attempt import Attempt

PAUSED_S = 0.001  # seconds between two checks of a paused clock


def find_fault_s(attempt: Attempt, clock: HostClock) -> float:
    """Return when an attempt's fault is due on a worker's clock, which starts anew in each attempt; inf if never."""
    return math.inf if attempt.fault is None else attempt.fault.time_s - attempt.before(clock.start_s).total_s


def _find_wait_s(clock: HostClock, due_s: float) -> float:
    """Return how long to sleep until a fault may be due."""
    if clock.is_held:  # the worker is still in its set-up, which will be taken off its clock
        return PAUSED_S
    return max(PAUSED_S if clock.is_paused else 0.0, due_s - clock.now())


@contextmanager
def mortal(attempt: Attempt, rank: int, clock: HostClock, die: Callable[[], None]) -> Iterator[None]:
    """Call `die` in another thread if this rank's fault is due during the block, by the rank's own clock."""
    if attempt.fault is None or attempt.fault.rank != rank:
        yield
        return
    due_s = find_fault_s(attempt, clock)
    over = threading.Event()  # is set when the block has ended

    def watch() -> None:
        while clock.is_held or clock.is_paused or clock.now() < due_s:
            if over.wait(_find_wait_s(clock, due_s)):
                return
        die()

    thread = threading.Thread(target=watch, name="fault", daemon=True)
    thread.start()
    try:
        yield
    finally:
        over.set()
        thread.join()
