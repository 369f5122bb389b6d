"""Counts how often each value was measured, in memory that does not grow with their number."""

from collections.abc import Iterable
from dataclasses import dataclass, field
from threading import Lock
from typing import Any

import numpy as np

MOST_BINS = 1_000_000  # the maximum number of bins in a histogram
MOST_VALUES = 4096  # with more distinct values than this, neighbouring values are merged, unless they get a histogram

_merging = Lock()  # background activities measure too


@dataclass
class Tally:
    """The values of one measure."""

    pairs: list[Any] = field(default_factory=list)  # earlier values, each as (value, count)
    recent: list[Any] = field(default_factory=list)  # the values since then

    def append(self, value: float) -> None:
        """Count a value. Once `recent` is long, fold it into `pairs`."""
        self.recent.append(value)
        if len(self.recent) >= MOST_VALUES:
            with _merging:
                counted = list(self.recent)
                num_counted = len(counted)
                self.pairs = count_pairs([Tally(self.pairs, counted)])
                del self.recent[:num_counted]  # another thread may have appended more meanwhile


def count_values(measures: Iterable[Any]) -> tuple[np.ndarray, np.ndarray]:
    """Return the distinct values of tallies or lists in ascending order, and their counts."""
    values = []
    counts = []
    for measure in measures:
        tally = Tally(measure.pairs, list(measure.recent)) if isinstance(measure, Tally) else Tally(recent=measure)
        if tally.pairs:
            values.append(np.array([value for value, _ in tally.pairs]))
            counts.append(np.array([count for _, count in tally.pairs]))
        if len(tally.recent):
            values.append(np.asarray(tally.recent).ravel())
            counts.append(np.ones(len(values[-1])))
    if not values:
        return np.zeros(0), np.zeros(0, np.int64)
    distinct, distinct_indices = np.unique(np.concatenate(values), return_inverse=True)
    return distinct, np.bincount(distinct_indices, weights=np.concatenate(counts)).astype(np.int64)


def count_pairs(measures: Iterable[Any]) -> list[Any]:
    """Return the values of tallies or lists as pairs of a value and its count.

    Too many values are merged into the means of equally large groups of neighbours. The mean and the maximum of all
    stay exact, and a percentile moves by about a tenth of a percent of the values.
    """
    values, counts = count_values(measures)
    if len(values) > MOST_VALUES and not has_histogram(values):
        # In the sorted list of all values, each distinct value fills a stretch. It joins the group of its middle.
        ends = np.cumsum(counts)
        middles = ends - counts / 2
        group_size = 2 * ends[-1] / MOST_VALUES  # this makes MOST_VALUES / 2 groups
        groups = middles // group_size
        groups[-1] += 1  # the maximum gets a group of its own
        _, group_starts = np.unique(groups, return_index=True)
        sums = np.add.reduceat(values.astype(float) * counts, group_starts)  # `reduceat` sums within each group
        counts = np.add.reduceat(counts, group_starts)
        values = np.append((sums / counts)[:-1], values[-1])  # the groups' means, and the maximum without rounding
    return list(zip(values.tolist(), counts.tolist(), strict=True))


def has_histogram(values: np.ndarray) -> bool:
    """Return whether ascending values are integers in [0, `MOST_BINS`)."""
    return np.issubdtype(values.dtype, np.integer) and bool(0 <= values[0] <= values[-1] < MOST_BINS)
