"""TCP's slow start, which delays the first large messages over a connection.

A connection moves one window in a round trip. The window of a new connection is small, and doubles in every round trip
that it limits (RFC 5681, section 3.1), until the link is busy all the time. It is assumed to keep its size from then
on, also while the connection is idle (Linux: tcp_slow_start_after_idle=0).
"""

from collections import defaultdict

import numpy as np

from hardware.simulated.network.base import Wires
from hardware.simulated.network.plans import Plan


class SlowStart:
    """The TCP windows of all connections.

    Args:
        first_bytes: the window of a new connection, in bytes of payload.
    """

    def __init__(self, first_bytes: float, wires: Wires) -> None:
        self._wires = wires
        # The window in bytes of each connection, by its source and target.
        self._windows: defaultdict[tuple[int, int], float] = defaultdict(lambda: first_bytes)

    def delay_s(self, plan: Plan, devices: np.ndarray) -> float:
        """Return how much longer a plan takes because of small windows, and grow the windows.

        `devices` has the device of each rank of the plan, shape (ranks,).
        """
        total_s = 0.0
        for step, repeats in plan.rounds:  # each array below has one entry for each transfer of the step
            sources = devices[step.sources]
            destinations = devices[step.destinations]
            in_flight_bytes = min(plan.depth, repeats) * step.payload_bytes  # up to `depth` steps are sent at once
            route = self._wires.route(sources, destinations)  # (transfers, links); short routes are padded with -1
            round_trip_s = 2 * (np.where(route >= 0, self._wires.latency_s[route], 0.0).sum(1) + plan.overhead_s)
            rate = np.where(route >= 0, self._wires.bandwidth_bytes_per_s[route], np.inf).min(1) * plan.efficiency
            columns = [column.tolist() for column in (sources, destinations, in_flight_bytes, round_trip_s, rate)]
            delays_s = [self._grow_window(*transfer) for transfer in zip(*columns, strict=True)]
            total_s += max(delays_s, default=0.0)  # a step lasts as long as its slowest transfer
        return total_s

    def _grow_window(self, source: int, target: int, size_bytes: float, round_trip_s: float, rate: float) -> float:
        """Return how long a sender waits for acknowledgements while its window grows, and keep the larger window."""
        window = self._windows[source, target]
        left_bytes = size_bytes
        waits_s = 0.0
        # A window limits the sender until it holds the rest, or all that `rate` (bytes/s) carries in a round trip.
        while source != target and window < min(left_bytes, rate * round_trip_s):
            waits_s += round_trip_s - window / rate  # the sender is idle for the rest of the round trip
            left_bytes -= window
            window *= 2
        self._windows[source, target] = max(window, size_bytes)
        return waits_s
