"""Keeps the records of a long run small, as a sampling profiler does: only those of some short windows of time stay.

    time      |#|.......|#|.......|#|.......|#|.......      windows of `WINDOW_S`, and gaps
    later     |#|.................|#|.................      the period has doubled

Windows begin at the multiples of a period, on the clock that all ranks share. A log doubles its period whenever it has
too many rows. So all logs of all ranks are complete within the windows of the longest period, without any agreement.
The fractions of time in each activity then come from some thousand windows, which leaves a standard error below 0.01.

Of the operations that start in a gap, the last one stays too. Other ranks can then tell in which gap a dropped one has
started. Among messages, the last one of each route stays. Rank 0 collects a few megabytes from each rank at the end.
"""

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from math import inf

import numpy as np

WINDOW_S = 2.718e-4  # no round number, so that windows do not keep step with the timers of the system
FIRST_ROWS = 32_768  # a log with fewer rows is complete
KEPT_ROWS = 16_384  # the period doubles while more rows would stay; also the number of new rows until the next thinning
FEWEST_WINDOWS = 1024  # this many windows stay even if each has very many rows
MOST_WINDOWS = 65_536  # the most windows that are evaluated

Conversion = Callable[[np.ndarray], np.ndarray]  # from a rank's host times to the clock that all ranks share


class Thinner:
    """Chooses the rows that one log keeps.

    Attributes:
        due_rows: the number of rows at which the log is thinned next.
        period_s: the time from one window to the next.
        complete_until_s: the time at which the first dropped row began.
    """

    def __init__(self) -> None:
        self.due_rows = FIRST_ROWS
        self.period_s = WINDOW_S
        self.complete_until_s = inf

    def choose_rows(self, spans_s: np.ndarray, num_first: int, routes: np.ndarray | None = None) -> np.ndarray:
        """Return which rows stay, bool, shape (rows,).

        Args:
            spans_s: begin and end of each row on the common clock, shape (rows, 2); infinite if still to come.
            num_first: this many rows stay in any case, for the timeline.
            routes: if the rows are messages, a number for each row's route: its group, tag, sender and receiver.
        """
        known_s = spans_s[np.isfinite(spans_s)]
        longest_period_s = np.ptp(known_s) / FEWEST_WINDOWS if len(known_s) else 0.0
        stays = self._find_needed(spans_s, routes)
        while stays.sum() > KEPT_ROWS and 2 * self.period_s <= longest_period_s:
            self.period_s *= 2
            stays = self._find_needed(spans_s, routes)
        stays[:num_first] = True
        self.complete_until_s = float(spans_s[~stays, 0].min(initial=self.complete_until_s))
        self.due_rows = int(stays.sum()) + KEPT_ROWS
        return stays

    def _find_needed(self, spans_s: np.ndarray, routes: np.ndarray | None) -> np.ndarray:
        """Return which rows touch a window, are the last to begin in their gap, or have not ended."""
        # Window k begins at k * period_s. For each row, find the first window that ends after the row has begun.
        next_window = np.floor((spans_s[:, 0] - WINDOW_S) / self.period_s) + 1
        window_begin_s = next_window * self.period_s
        touches_window = spans_s.max(axis=1) >= window_begin_s  # also true for a row whose end is still infinite

        # Compare each row with the following one. Messages are sorted by route, so that each route keeps a last row.
        order = np.arange(len(spans_s)) if routes is None else np.argsort(routes, kind="stable")
        rows = order[:-1]
        following = order[1:]
        is_last = np.ones(len(spans_s), bool)
        is_last[rows] = next_window[rows] != next_window[following]  # the following row begins after that window
        is_last[rows] |= spans_s[following, 0] >= window_begin_s[rows]  # or it begins inside that window
        if routes is not None:
            is_last[rows] |= routes[rows] != routes[following]
        return is_last | touches_window


@dataclass(frozen=True)
class Thinned:
    """The rows of a rank's logs that thinning has kept.

    Args:
        period_s: the longest period of their windows.
        complete_until_s: the time on the common clock before which no row was dropped.
        numbers: by group, the number of the collective in each row.
    """

    period_s: float
    complete_until_s: float
    numbers: Mapping[str, np.ndarray]


def describe_thinning(thinners: Iterable[Thinner], numbers: Mapping[str, np.ndarray]) -> Thinned | None:
    """Return what is left of the logs with these thinners, or None if all are complete."""
    active = [thinner for thinner in thinners if thinner.complete_until_s < inf]
    if not active:
        return None
    longest_period_s = max(thinner.period_s for thinner in active)
    return Thinned(longest_period_s, min(thinner.complete_until_s for thinner in active), numbers)


def list_windows(period_s: float, begin_s: float, end_s: float) -> np.ndarray:
    """Return the windows that begin between two times of the common clock, shape (windows, 2)."""
    while end_s - begin_s > MOST_WINDOWS * period_s:
        period_s *= 2
    begins_s = np.arange(np.ceil(begin_s / period_s), end_s / period_s) * period_s
    return np.column_stack([begins_s, begins_s + WINDOW_S])
