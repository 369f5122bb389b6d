"""Splits the steps of a run's workers by activity, from the run's timeline. The activities sum to the step.

Each moment of a worker counts once: as computing if the worker computes, else as the communication in flight that began
first, else as what it waits for, else as unnamed time.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from statistics import fmean, median

import numpy as np

from hardware.timeline import COMMUNICATION, COMPUTE, STEP, WAIT, Event, exposed, merged

STEADY = 1.5  # a steady step takes at most this many times the median

Kind = tuple[str, int]  # name and bytes of an activity
WHOLE: Kind = ("", 0)  # the kind that stands for the whole step


@dataclass(frozen=True)
class Difference:
    """The time of one activity per step, in two runs, each in seconds of its own clock."""

    kind: Kind
    first_s: float
    second_s: float

    @property
    def seconds(self) -> float:
        """The first run's time minus the second's."""
        return self.first_s - self.second_s


class Steps:
    """The steps of one run.

    Args:
        events: the events of the run's timeline, in Chrome's trace format.

    Attributes:
        begins_us: for each worker, the times at which it took its batches.
    """

    def __init__(self, events: Iterable[Event]) -> None:
        self._slices: defaultdict[tuple[int, str], list[Event]] = defaultdict(list)  # by worker and lane
        for event in events:
            if event["ph"] == "X":  # a slice, which begins at "ts" and lasts for "dur"
                self._slices[event["pid"], event["cat"]].append(event)
        self.begins_us: dict[int, list[float]] = {}
        for worker, lane in sorted(self._slices):
            if lane == STEP:
                self.begins_us[worker] = [event["ts"] for event in self._slices[worker, lane]]

    @property
    def complete(self) -> int:
        """The number of complete steps, on the worker with the most. A step is complete once the next has begun."""
        return max(map(len, self.begins_us.values()), default=0) - 1

    def lengths_us(self) -> list[float]:
        """Return the duration of each complete step, averaged over workers."""
        lengths_by_step: defaultdict[int, list[float]] = defaultdict(list)
        for begins in self.begins_us.values():
            for step, length_us in enumerate(np.diff(begins).tolist()):
                lengths_by_step[step].append(length_us)
        return [fmean(lengths_by_step[step]) for step in range(self.complete)]

    def times_s(self, first: int, end: int) -> dict[Kind, float]:
        """Return the time per step of each kind of activity and of the `WHOLE` step, averaged over workers.

        Args:
            first, end: the steps to average are `first` .. `end` - 1.
        """
        times_us: defaultdict[Kind, float] = defaultdict(float)
        steps = 0
        for worker, begins in self.begins_us.items():
            if len(begins) > first + 1:
                last = min(end, len(begins) - 1)
                for kind, time_us in self._measure_activities(worker, begins[first], begins[last]):
                    times_us[kind] += time_us
                steps += last - first
        return {kind: time_us * 1e-6 / steps for kind, time_us in times_us.items()}

    def _measure_activities(self, worker: int, begin_us: float, end_us: float) -> Iterator[tuple[Kind, float]]:
        """Yield the activities of a worker between two times, with their lengths."""
        yield WHOLE, end_us - begin_us
        busy = np.empty((0, 2))  # the intervals (begin, end) that earlier lanes have already accounted for
        for lane in (COMPUTE, COMMUNICATION, WAIT):
            slices = self._select_slices(worker, lane, begin_us, end_us)
            times = np.array([(event["ts"], event["ts"] + event["dur"]) for event in slices]).reshape(-1, 2)
            times = times.clip(begin_us, end_us)
            spans = [(begin, end) for begin, end in times.tolist()]
            for place, part_begin_us, part_end_us in exposed(spans, busy):  # the parts that nothing else covers
                size_bytes = slices[place].get("args", {}).get("bytes", 0)
                yield (slices[place]["name"], size_bytes), part_end_us - part_begin_us
            busy = merged(np.concatenate([busy, times]))

    def _select_slices(self, worker: int, lane: str, begin_us: float, end_us: float) -> list[Event]:
        """Return the slices of a worker's lane that overlap the time between two moments, the earliest first."""
        slices = []
        for event in self._slices[worker, lane]:
            if event["dur"] and event["ts"] < end_us and begin_us < event["ts"] + event["dur"]:
                slices.append(event)
        return sorted(slices, key=lambda event: event["ts"])


def first_steady(runs: Sequence[Steps]) -> int:
    """Return the first step after step 0 that has about the usual length in all runs."""
    num_steps = min(steps.complete for steps in runs)
    candidates = range(min(1, num_steps - 1), num_steps)  # step 0 counts only if it is the only one
    unsteady: set[int] = set()
    for steps in runs:
        lengths_us = steps.lengths_us()
        longest_us = STEADY * median(lengths_us)
        unsteady.update(step for step in candidates if lengths_us[step] > longest_us)
    for step in candidates:
        if step not in unsteady:
            return step
    return candidates[0]


def differences(first: Steps, second: Steps, begin: int) -> tuple[Difference, list[Difference]]:
    """Compare the activities of two runs in the complete steps that both have, from step `begin` on.

    Returns:
        the difference of the whole step, and the differences of all activities, largest first. These sum to the whole
        together with unnamed time.
    """
    end = min(first.complete, second.complete)
    first_times_s = first.times_s(begin, end)
    second_times_s = second.times_s(begin, end)
    by_kind = {}
    for kind in first_times_s | second_times_s:
        by_kind[kind] = Difference(kind, first_times_s.get(kind, 0.0), second_times_s.get(kind, 0.0))
    whole = by_kind.pop(WHOLE)
    return whole, sorted(by_kind.values(), key=lambda difference: -abs(difference.seconds))
