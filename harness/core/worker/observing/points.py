"""Follows one worker through the milestones, or through the probes, of a run."""

import math
from bisect import bisect_left, bisect_right
from collections.abc import Sequence


class Points:
    """The evaluation points of one kind, milestones or probes (see `observer.py`), and how many a worker has passed.

    Args:
        samples: the increasing sample counts of the points.
        reports_all: whether the worker reports every point, as with a model of its own. A common model is reported
            only by the worker whose step reaches a point, and only for the last point of that step.

    Attributes:
        num_passed: the number of points that the worker has passed. It only grows, and only in `pass_first`.
        next_samples: the sample count of the first point that is not passed; infinite if there is none.

    >>> own, common = Points([10, 20, 30, 40], reports_all=True), Points([10, 20, 30, 40], reports_all=False)
    >>> list(own.pass_step(15, 35)), list(common.pass_step(15, 35)), common.next_samples
    ([0, 1, 2], [2], 40)
    """

    def __init__(self, samples: Sequence[int], reports_all: bool) -> None:
        self.samples = samples
        self._reports_all = reports_all
        self.num_passed = 0
        self.next_samples = samples[0] if len(samples) else math.inf

    def count_until(self, samples: float) -> int:
        """Return the number of points at or before a sample count."""
        return bisect_right(self.samples, samples)

    def count_before(self, samples: float) -> int:
        """Return the number of points before a sample count."""
        return bisect_left(self.samples, samples)

    def pass_first(self, count: int) -> range:
        """Pass the first `count` points, and return the indices of those that were not passed before."""
        passed = range(self.num_passed, count)
        self.num_passed = max(self.num_passed, count)
        self.next_samples = self.samples[self.num_passed] if self.num_passed < len(self.samples) else math.inf
        return passed

    def pass_until(self, samples: float) -> range:
        """Pass the points at or before a sample count, and return the indices of those that were not passed before."""
        return self.pass_first(self.count_until(samples))

    def pass_step(self, before: int, after: int) -> range:
        """Pass the points until a step's end, and return the indices of those that this worker has to report."""
        passed = self.pass_until(after)
        if self._reports_all:
            return passed
        return range(max(passed.stop - 1, self.count_until(before)), passed.stop)  # the last point within the step

    def list_remaining(self) -> range:
        """Return the indices of the points that are not passed."""
        return range(self.num_passed, len(self.samples))
