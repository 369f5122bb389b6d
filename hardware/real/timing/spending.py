"""Lets run time pass in a worker, to imitate a slower device or to idle.

The worker sleeps, so that its core is free for others. A sleep ends late by the kernel's timer slack, 50 us, so the
last moments are spent spinning.
"""

import time
from collections.abc import Callable

SPIN_S = 2e-4  # the last part of a wait, in which the worker spins
LOOK_S = 0.25  # the longest sleep between two calls of `look`


def spend(seconds: float, look: Callable[[], None]) -> None:
    """Let this many seconds of host time pass. `look` is called regularly, and may raise to end the wait."""
    end_s = time.perf_counter() + seconds
    while (left_s := end_s - time.perf_counter()) > 0:
        look()
        if left_s > SPIN_S:
            time.sleep(min(left_s - SPIN_S, LOOK_S))
