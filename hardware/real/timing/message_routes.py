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
TAGS = 64  # tags that differ by a multiple of this share a route, so that a tag for each step takes no memory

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
    """Numbers one rank's messages. It has a row for each row of their `Log`."""

    def __init__(self) -> None:
        self._indices: dict[Side, int] = {}
        self._counts: list[int] = []
        self._rows = array("q")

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
        if index == len(self._counts):
            self._counts.append(0)
        self._counts[index] += 1
        return index, self._counts[index] - 1


def find_partner_calls(routes: Sequence[MessageRoutes | None], calls_s: Sequence[np.ndarray]) -> list[np.ndarray]:
    """Return, by rank, when the other side of each message was called; -inf if that is unknown.

    If thinning has dropped the other side's row, the next row of its route stands for it: both began in the same gap.

    Args:
        routes: the routes of each rank; None if they were not recorded.
        calls_s: for each rank, when it called each of its messages, shape (messages,).
    """
    # For each side, collect its rank, its rows in that rank's log, and their message numbers in increasing order.
    messages: dict[Side, tuple[int, np.ndarray, np.ndarray]] = {}
    for rank, recorded in enumerate(routes):
        if recorded is None:
            continue
        order = np.lexsort((recorded.rows[:, 1], recorded.rows[:, 0]))  # sorts by side, and then by number
        ends = np.searchsorted(recorded.rows[order, 0], np.arange(len(recorded.sides) + 1))  # the bounds of each side
        for index, side in enumerate(recorded.sides):
            rows = order[ends[index] : ends[index + 1]]
            messages[side] = rank, rows, recorded.rows[rows, 1]

    # Look each message up by its number, on the opposite side of the same route.
    partners_s = [np.full(len(times_s), -np.inf) for times_s in calls_s]
    for side, (rank, rows, numbers) in messages.items():
        opposite = not side[0], *side[1:]
        if opposite in messages:
            partner, partner_rows, partner_numbers = messages[opposite]
            times_s = np.append(calls_s[partner][partner_rows], -np.inf)  # -inf is for numbers beyond the last one
            partners_s[rank][rows] = times_s[np.searchsorted(partner_numbers, numbers)]
    return partners_s
