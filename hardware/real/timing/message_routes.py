"""Matches the two sides of each message, so that a worker knows how long it has waited for the other side.

A route is a group, a tag, a source and a target. The n-th message that is sent on a route is the n-th that is received
on it, so both ranks number their messages by route. A receive from any rank gets its number once the sender is known.
"""

from array import array
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

import numpy as np

UNKNOWN = -1  # the side of a message whose sender is not known yet
TAGS = 64  # a route has its tag modulo this, so that a program with a new tag in each step has few routes to store

Side = tuple[bool, Any, int, int, int]  # whether the rank sends, and the route: group, tag, source and target


@dataclass(frozen=True)
class MessageRoutes:
    """The routes of one rank's messages.

    Args:
        sides: the sides of routes that the rank has used.
        rows: for each recorded message, an index into `sides` and its number on that side, shape (messages, 2).
    """

    sides: Sequence[Side]
    rows: np.ndarray


class RouteLog:
    """Numbers one rank's messages. Its rows are in the same order as those of the meter's `Log` of messages."""

    def __init__(self) -> None:
        self._indices: dict[Side, int] = {}  # sides are indexed in the order of their first use
        self._counts: list[int] = []  # the messages so far, by the index of their side
        self._rows = array("q")  # `MessageRoutes.rows`, flattened: two integers for each message

    def add_row(self, side: Side | None) -> None:
        """Record a message that begins. Its side is None if the sender is not known."""
        self._rows.extend((UNKNOWN, 0) if side is None else self._count_message(side))

    def set_side(self, row: int, side: Side) -> None:
        """Record the side of a receive that has named no sender."""
        self._rows[2 * row], self._rows[2 * row + 1] = self._count_message(side)

    def keep_rows(self, stays: np.ndarray) -> None:
        """Drop the rows for which `stays` is false."""
        self._rows = array("q", self.describe().rows[stays].tobytes())

    def describe(self) -> MessageRoutes:
        """Return a copy of the records."""
        return MessageRoutes(list(self._indices), np.array(self._rows, np.int64).reshape(-1, 2))

    def _count_message(self, side: Side) -> tuple[int, int]:
        """Return the index of a side, and the number of its next message."""
        index = self._indices.setdefault(side, len(self._counts))
        if index == len(self._counts):  # this side is new
            self._counts.append(0)
        self._counts[index] += 1
        return index, self._counts[index] - 1


def find_partner_calls(routes: Sequence[MessageRoutes | None], calls_s: Sequence[np.ndarray]) -> list[np.ndarray]:
    """Return, by rank, when the other side of each message was called; -inf if that is unknown.

    A long run drops rows (`thinning.py`). The route's next row then stands for a dropped one: both began in one gap.

    Args:
        routes: the routes of each rank; None if they were not recorded.
        calls_s: for each rank, when it called each of its messages, shape (messages,).
    """
    # For each side, collect its rank, its rows in that rank's log, and their message numbers in increasing order.
    messages: dict[Side, tuple[int, np.ndarray, np.ndarray]] = {}
    for rank, recorded in enumerate(routes):
        if recorded is None:
            continue
        side_indices, numbers = recorded.rows.T  # each of shape (messages,)
        order = np.lexsort((numbers, side_indices))  # sorts by side, and then by number
        starts = np.searchsorted(side_indices[order], np.arange(len(recorded.sides) + 1))  # of each side, in `order`
        for index, side in enumerate(recorded.sides):
            rows = order[starts[index] : starts[index + 1]]
            messages[side] = rank, rows, numbers[rows]

    # Look each message up by its number, on the opposite side of the same route.
    partners_s = [np.full(len(times_s), -np.inf) for times_s in calls_s]
    for side, (rank, rows, numbers) in messages.items():
        sends, group, tag, source, target = side
        opposite = not sends, group, tag, source, target
        if opposite in messages:
            partner, partner_rows, partner_numbers = messages[opposite]
            times_s = np.append(calls_s[partner][partner_rows], -np.inf)  # -inf is for numbers beyond the last one
            partners_s[rank][rows] = times_s[np.searchsorted(partner_numbers, numbers)]
    return partners_s
