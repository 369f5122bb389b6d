"""Finds the period of a run's communication: the number of steps after which the pattern of messages repeats.

The time of a single step means little if ranks communicate only every H steps. The reported step time is then the mean
over whole periods.
"""

from collections.abc import Hashable, Iterable, Sequence
from typing import NamedTuple

import numpy as np

SCALARS_BYTES = 16  # a payload up to this size is a loss, a norm or a count, and not a part of a model

Group = frozenset[int]  # the ranks of a collective, or the sender and receiver of a message


class Sent(NamedTuple):
    """The bytes that one rank sent in one step, not counting scalars, and the groups that it sent to."""

    size_bytes: int
    groups: frozenset[Group]


class SentLog:
    """Records the payload of one rank, step by step.

    Args:
        scalars_bytes: payloads up to this size are ignored.

    Attributes:
        steps: an entry for each call of `cut`, with what was sent since the call before.
    """

    def __init__(self, scalars_bytes: float = SCALARS_BYTES) -> None:
        self.scalars_bytes = scalars_bytes
        self.steps: list[Sent] = []
        self._size_bytes = 0
        self._groups = set[Group]()

    def add(self, size_bytes: int, group: Group | None) -> None:
        """Count the payload of a collective or a send; `group` is None if the step has used that group before."""
        if size_bytes > self.scalars_bytes:
            self._size_bytes += size_bytes
            if group is not None:
                self._groups.add(group)

    def cut(self) -> None:
        """End one step and begin the next."""
        sent = Sent(self._size_bytes, frozenset(self._groups))
        if self.steps and self.steps[-1] == sent:
            sent = self.steps[-1]  # equal steps share one object, which saves memory in long runs
        self.steps.append(sent)
        self._size_bytes = 0
        self._groups = set()


def find_period(steps: Sequence[Hashable]) -> int | None:
    """Return the shortest period that the steps show at least twice, 1 if all are equal, or else None.

    >>> find_period("aab" * 2 + "a"), find_period("a"), find_period("aabaa")
    (3, 1, None)
    """
    # A border is a proper prefix that is also a suffix: "aab" in "aabaab". The shortest period is the length minus that
    # of the longest border, which the prefix function of Knuth, Morris and Pratt finds.
    borders = [0] * len(steps)  # for each prefix, the length of its longest border
    for end in range(1, len(steps)):
        length = borders[end - 1]
        while length and steps[end] != steps[length]:  # the new step does not extend this border, so try a shorter one
            length = borders[length - 1]
        borders[end] = length + 1 if steps[end] == steps[length] else 0
    period = len(steps) - borders[-1] if steps else 0
    is_seen_twice = 0 < 2 * period <= len(steps)
    return period if period == 1 or is_seen_twice else None


def are_connected(groups: Iterable[np.ndarray], num_workers: int, num_ranks: int) -> bool:
    """Return whether these groups connect the first `num_workers` ranks to each other, perhaps through servers.

    Args:
        groups: arrays of ranks, each of shape (groups, group size).

    >>> halves = np.array([[0, 1], [2, 3]])
    >>> are_connected([halves], 4, 4), are_connected([halves, np.array([[1, 3]])], 4, 4)
    (False, True)
    """
    arrays = list(groups)
    lowest = np.arange(num_ranks)  # for each rank, the lowest rank known to be linked to it
    while lowest[:num_workers].any():  # some worker is not yet linked to rank 0
        before = lowest.copy()
        for ranks in arrays:
            group_minima = lowest[ranks].min(axis=1)  # (groups,); each member of a group takes its minimum
            np.minimum.at(lowest, ranks.ravel(), group_minima.repeat(ranks.shape[1]))
        lowest = lowest[lowest]  # a rank is also linked to whatever its lowest rank is linked to
        if (lowest == before).all():  # no further link can be found
            return False
    return True


def groups_in(steps: Iterable[Sent]) -> list[np.ndarray]:
    """Return the groups that these steps have sent to, each as its ranks in ascending order, shape (1, ranks)."""
    groups = {group for sent in set(steps) for group in sent.groups}
    return [np.array([sorted(group)]) for group in groups]
