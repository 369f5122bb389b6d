"""Lets the pushes to an asynchronous server begin in turn.

With equal shares of a link, workers would all push together and then all pull together, so that the link would carry
only one direction at a time. Real TCP connections get unequal shares, so workers drift apart within a few steps. Two
workers with large messages may take a hundred pushes for that.
"""

import math
from collections import defaultdict
from functools import cache

import numpy as np

from hardware.simulated.network.base import Network

# The next push begins after this fraction of the time that the last one needs on their link. Against 2 to 8 real hosts
# at 20 to 100 Mb/s, the mean error was about 40 % with 0, 20 % with 1, and 14 % with fractions from 0.5 to 0.75.
SPACING = 0.6


class PushQueue:
    """Gives each message to one of the ranks in `servers` its turn on the slowest link of its route."""

    def __init__(self, network: Network, num_ranks: int, servers: range) -> None:
        self.servers = servers
        self._network = network
        self._wires = network.wires(num_ranks)
        self._next_turn_s = defaultdict[int, float](float)  # by link, the time at which the next push may begin
        self._find_link = cache(self._find_bottleneck)

    def take_turn(self, source: int, server: int, size_bytes: int, ready_s: float, origin_s: float) -> float:
        """Queue a message, and return the seconds for which it has to wait.

        Args:
            ready_s: the virtual time at which the message could begin.
            origin_s: the virtual time from which the changes of links count.
        """
        link = self._find_link(source, server)
        if link is None:
            return 0.0
        turn_s = max(ready_s, self._next_turn_s[link])
        next_turn_s = self._find_end_s(link, SPACING * size_bytes, turn_s, origin_s)
        if next_turn_s < math.inf:  # nobody has to queue for a link that stays down
            self._next_turn_s[link] = next_turn_s
        return turn_s - ready_s

    def _find_bottleneck(self, source: int, server: int) -> int | None:
        """Return the slowest link of a route, or of equally slow ones the nearest to the server; None without links."""
        (route,) = self._wires.route(np.array([source]), np.array([server]))
        links = route[route >= 0].tolist()  # short routes are padded with -1
        # The first link is the sender's own, which counts only if it is the whole route.
        candidates = links[1:] if len(links) > 1 else links
        return min(reversed(candidates), key=lambda link: self._wires.bandwidth_bytes_per_s[link], default=None)

    def _find_end_s(self, link: int, size_bytes: float, start_s: float, origin_s: float) -> float:
        """Return the virtual time at which a link has carried some bytes, as its rate changes; infinity for never."""
        name = self._wires.names[link]
        bandwidth = float(self._wires.bandwidth_bytes_per_s[link])
        background = self._network.background.get(name, 0.0)  # the bytes per second that other traffic takes
        now_s = start_s
        bytes_per_s = bandwidth - background
        for from_s, factor in sorted(self._network.changes.get(name, {}).items()):
            change_s = origin_s + from_s
            if change_s > now_s:  # send at the old rate until this change; an earlier change only sets the rate
                carried_bytes = bytes_per_s * (change_s - now_s) if bytes_per_s > 0 else 0.0
                if carried_bytes >= size_bytes:
                    break
                size_bytes -= carried_bytes
                now_s = change_s
            bytes_per_s = factor * bandwidth - background
        return now_s + size_bytes / bytes_per_s if bytes_per_s > 0 else math.inf
