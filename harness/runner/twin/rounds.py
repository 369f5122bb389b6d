"""Decides from the rounds of a twin's timing how long each step takes, and whether that time can be trusted.

A measurement consists of a few rounds, and each round times every step with new workers. On a shared host, some
workers take twice as long as others for the same step, although no other program is seen on their cores. Such
influences only ever add time. So a time is doubted if it lies far above one that the same step has been seen to take.

Workers are not compared with each other if they share cores, or if some have slow cores. A native kernel is timed again
in new threads, but not in a new process.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from statistics import fmean, geometric_mean, median, median_low
from typing import NamedTuple

from harness.terminal.numbers import seconds

FAR = 1.4  # two times disagree if their ratio is above this; the usual noise of a round is about 10%
FREAKS = 10  # for every so many rounds, one of the fastest is ignored as an outlier


@dataclass(frozen=True)
class StepTime:
    """The seconds of a step on one clock. A native kernel has no separate time for reading its samples.

    Args:
        workers_s: the seconds of the whole step on each worker; empty if their cores are not equally fast anyway.
    """

    loading_s: float  # for reading the batch
    computing_s: float  # for the rest of the step
    disturbed_frac: float = 0.0  # the fraction of the time for which other programs took a core
    workers_s: tuple[float, ...] = ()

    @property
    def step_s(self) -> float:
        """The seconds of the whole step."""
        return self.loading_s + self.computing_s


Round = Sequence[StepTime]  # a timing of each step
Measurement = Sequence[Round]


class StepTimes(NamedTuple):
    """The time of each step.

    Args:
        doubt: why the times cannot be trusted; "" if they can.
        is_steady: whether workers and rounds agree. The times may still be far from those of earlier commands.
    """

    timings: list[StepTime]
    doubt: str
    is_steady: bool


def judge_measurements(measurements: Sequence[Measurement], earlier_s: Sequence[Sequence[float]]) -> StepTimes:
    """Return the latest measurement that can be trusted, or else the fastest one with its doubt.

    Args:
        earlier_s: for each step, the times that the last few commands have measured.

    >>> rounds = [[StepTime(0.0, step_s)] for step_s in (0.0134, 0.0134, 0.0129, 0.0057, 0.0068)]
    >>> judge_measurements([rounds], [[]]).doubt
    'it took 12.9 ms in most rounds, but 5.7 ms in another'
    """
    verdicts = []
    for measurement in reversed(measurements):
        timings = average_rounds(measurement)
        disagreement = _compare_workers(measurement) or _compare_rounds(timings, measurements)
        doubt = disagreement or _compare_with_earlier(timings, earlier_s, is_repeated=len(measurements) > 1)
        verdict = StepTimes(timings, doubt, is_steady=not disagreement)
        if not doubt:
            return verdict
        verdicts.append(verdict)
    return min(verdicts, key=lambda verdict: _find_level_s(verdict.timings))


def average_rounds(rounds: Measurement) -> list[StepTime]:
    """Return each step's median, after all rounds are scaled to one speed. Plain medians could mix two rounds."""
    levels_s = list(map(_find_level_s, rounds))
    scales = [median(levels_s) / level_s for level_s in levels_s]
    averages = []
    for timings in zip(*rounds, strict=True):
        loading_s = median(scale * timing.loading_s for scale, timing in zip(scales, timings, strict=True))
        computing_s = median(scale * timing.computing_s for scale, timing in zip(scales, timings, strict=True))
        averages.append(StepTime(loading_s, computing_s, fmean(timing.disturbed_frac for timing in timings)))
    return averages


def _find_level_s(timings: Round) -> float:
    """Return the geometric mean of a round's step times, which shows how slow the machine was in that round."""
    return geometric_mean(timing.step_s for timing in timings)


def _compare_workers(measurement: Measurement) -> str:
    """Return a doubt if workers disagree in at least half of the rounds. Fewer such rounds do not move the median."""
    for timings in zip(*measurement, strict=True):
        uneven = [timing.workers_s for timing in timings if _are_uneven(timing.workers_s)]
        if 2 * len(uneven) >= len(timings):
            last_s = uneven[-1]
            return f"it took {_format_time(max(last_s))} on one core, but {_format_time(min(last_s))} on another"
    return ""


def _are_uneven(workers_s: Sequence[float]) -> bool:
    if not workers_s:
        return False
    typical_s = median_low(workers_s)
    return max(workers_s) > FAR * typical_s or typical_s > FAR * min(workers_s)


def _compare_rounds(timings: Sequence[StepTime], measurements: Sequence[Measurement]) -> str:
    """Return a doubt if a step was much faster in some rounds. Those of a rejected measurement count too."""
    for index, timing in enumerate(timings):
        rounds_s: list[float] = []
        for measurement in measurements:
            rounds_s.extend(steps[index].step_s for steps in measurement)
        fast_s = sorted(rounds_s)[len(rounds_s) // FREAKS]
        if timing.step_s > FAR * fast_s:
            return f"it took {_format_time(timing.step_s)} in most rounds, but {_format_time(fast_s)} in another"
    return ""


def _compare_with_earlier(timings: Sequence[StepTime], earlier_s: Sequence[Sequence[float]], is_repeated: bool) -> str:
    """Return a doubt if a step is far from its usual time. A shorter time needs only one repetition to be believed."""
    for timing, times_s in zip(timings, earlier_s, strict=True):
        if not times_s:
            continue
        usual_s = median_low(times_s)
        is_slower = timing.step_s > FAR * usual_s
        is_faster = usual_s > FAR * timing.step_s
        if is_slower or (is_faster and not is_repeated):
            return f"it took {_format_time(timing.step_s)} now, but {_format_time(usual_s)} in an earlier command"
    return ""


def _format_time(time_s: float) -> str:
    return seconds(time_s, {"time/clock": "wall"})
