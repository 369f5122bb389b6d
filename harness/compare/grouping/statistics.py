"""Statistics of a few runs: means with intervals, how many runs are missing, and rank correlation.

Three to five seeds are usual. A bootstrap of so few gives intervals that are far too narrow: with 3 runs, only 75 of
100 intervals of the percentile bootstrap hold the true value, instead of 95. Intervals by Student's t on logarithms do
hold it 95 times, as long as the logarithms are roughly normal, which is true of times that vary by factors;
`tests/unit/harness/compare/grouping/test_statistics.py` measures both.

The few functions here are written out because importing SciPy takes longer than a whole comparison.
"""

import math
from collections.abc import Sequence
from dataclasses import dataclass
from functools import cache
from itertools import combinations
from statistics import fmean, stdev

CONFIDENCE = 0.95
MANY = 100  # the cap on the estimated number of missing runs


@dataclass(frozen=True)
class Interval:
    """A geometric mean, and the interval that holds the true one with a probability of 95%.

    Args:
        value: the mean.
        low, high: the ends of the interval; 0 and infinity for a single run, which does not show how much runs vary.
        size: the number of independent runs: seeds, or repetitions of the only seed.
    """

    value: float
    low: float
    high: float
    size: int

    @property
    def is_known(self) -> bool:
        """Whether there were enough runs for an interval."""
        return math.isfinite(self.high)


@dataclass(frozen=True)
class Reach:
    """A run's time to its target, or a lower bound on that time if the run missed the target.

    Args:
        time_s: the time to the target, or the length of the run that missed it.
        reached: False if the time is only a lower bound.
    """

    time_s: float
    reached: bool


def geometric_mean(samples: Sequence[Sequence[float]]) -> Interval:
    """Return the geometric mean of numbers with its interval. The mean is 0 if any number is 0.

    Args:
        samples: the repetitions of each seed. Repetitions of a seed are not independent if seeds matter, so they are
            averaged first. If there is only one seed, its repetitions are the sample, and the result holds for that
            seed. Equal repetitions, as those of a simulation, count as one run.

    >>> geometric_mean([[2.0], [8.0]]).value
    4.0
    """
    has_zero = any(0 in repetitions for repetitions in samples)
    is_one_run = len(samples) == 1 and len(set(samples[0])) == 1
    if has_zero or is_one_run:
        smallest = min(min(repetitions) for repetitions in samples)
        return Interval(smallest, 0.0, math.inf, size=1)
    if len(samples) == 1:
        return _estimate_interval([math.log(value) for value in samples[0]])
    return _estimate_interval([_average_logarithms(repetitions) for repetitions in samples])


def ratio(of: Sequence[Sequence[float]], to: Sequence[Sequence[float]]) -> Interval:
    """Return the geometric mean of the ratios of paired samples, with its interval.

    Args:
        of, to: the repetitions of the same seeds, in the same order. With a single seed, its repetitions are paired one
            by one; a simulation, whose repetitions are identical, is paired with every repetition of its real twin.
    """
    logarithms = []
    if len(of) == 1:
        numerators = list(of[0])
        denominators = to[0]
        if len(set(numerators)) == 1:
            numerators *= len(denominators)
        for numerator, denominator in zip(numerators, denominators, strict=False):
            logarithms.append(math.log(numerator / denominator))
    else:
        for of_seed, to_seed in zip(of, to, strict=True):
            logarithms.append(_average_logarithms(of_seed) - _average_logarithms(to_seed))
    return _estimate_interval(logarithms)


def unpaired_ratio(of: Sequence[Sequence[float]], to: Sequence[Sequence[float]]) -> Interval:
    """Return the ratio of two geometric means over different seeds, with an interval that combines both intervals."""
    numerator = geometric_mean(of)
    denominator = geometric_mean(to)
    value = numerator.value / denominator.value
    half_width = math.hypot(math.log(numerator.high / numerator.value), math.log(denominator.high / denominator.value))
    factor = _exp(half_width)
    return Interval(value, value / factor, value * factor, min(numerator.size, denominator.size))


def widen_interval(interval: Interval, margin: float) -> Interval:
    """Return an interval that also has an independent relative margin. An unknown interval gets only that margin.

    >>> widen_interval(Interval(2.0, 0.0, math.inf, size=1), margin=1.0)
    Interval(value=2.0, low=1.0, high=4.0, size=1)
    """
    half_width = math.log(interval.high / interval.value) if interval.is_known else 0.0
    factor = _exp(math.hypot(half_width, math.log1p(margin)))
    return Interval(interval.value, interval.value / factor, interval.value * factor, interval.size)


def widen_for_shared_baselines(interval: Interval, num_users: Sequence[int]) -> Interval:
    """Return the interval of a mean of speedups, of which some have the same run as their baseline.

    The luck of such a baseline is common to its speedups, so their spread does not show it, and their mean does not
    average it out. Baselines are taken to vary as much as the other runs, which is all that a single one allows.

    Args:
        num_users: for each run of the baseline, the number of seeds whose speedups it has served.

    >>> round(widen_for_shared_baselines(Interval(1.0, 0.5, 2.0, size=3), num_users=[3]).high, 9)
    4.0
    """
    size = sum(num_users)
    if not interval.is_known or max(num_users, default=1) == 1:
        return interval
    # Both variances are in units of that of one run's logarithm.
    baselines_variance = sum((count / size) ** 2 for count in num_users)  # of the mean of the baselines
    true_variance = 1 / size + baselines_variance
    shown_variance = 1 / size + (1 - baselines_variance) / (size - 1)
    factor = _exp(math.log(interval.high / interval.value) * math.sqrt(true_variance / shown_variance))
    return Interval(interval.value, interval.value / factor, interval.value * factor, interval.size)


def spread(values: Sequence[float]) -> float | None:
    """Return the relative spread of runs: the standard deviation of their logarithms; None for one run."""
    if len(values) < 2:
        return None
    return math.expm1(stdev(map(math.log, values)))


def missing_runs(interval: Interval, low: float, high: float) -> int:
    """Return how many more runs would show whether the true value lies within two bounds; 0 if already known.

    The further runs are assumed to have the mean and the spread of the existing runs.

    Returns:
        at most `MANY`, which means "that many or more".
    """
    if interval.size < 2:
        return 2  # it takes three runs to estimate how much runs vary
    is_outside = interval.high < low or interval.low > high
    is_inside = low <= interval.low and interval.high <= high
    if is_outside or is_inside:
        return 0
    distance = min(abs(math.log(interval.value / low)), abs(math.log(interval.value / high)))
    return count_further_runs(interval, distance)


def count_further_runs(interval: Interval, distance: float) -> int:
    """Return how many more runs would narrow an interval of several runs to a distance from its mean; at most `MANY`.

    Args:
        distance: the logarithm of the factor between the mean and an end.
    """
    deviation = math.log(interval.high / interval.value) / _compute_half_width(interval.size)
    for more_runs in range(1, MANY):
        if deviation * _compute_half_width(interval.size + more_runs) < distance:
            return more_runs
    return MANY


def kendall(pairs: Sequence[tuple[Reach, Reach]]) -> float | None:
    """Return Kendall's tau: the fraction of concordant pairs minus the fraction of discordant pairs.

    Only pairs whose order is known in both lists count, which excludes two runs that both missed their targets. The
    result is None if no pair counts.

    >>> times = [(1, 10), (2, 30), (3, 20)]
    >>> kendall([(Reach(first, True), Reach(second, True)) for first, second in times])
    0.3333333333333333
    """
    agreements = []  # 1 for a concordant pair, -1 for a discordant one
    for first, second in combinations(pairs, 2):
        agreement = _compare_reaches(first[0], second[0]) * _compare_reaches(first[1], second[1])
        if agreement:
            agreements.append(agreement)
    return fmean(agreements) if agreements else None


def student(probability: float, freedom: int) -> float:
    """Return the t for which a variable of Student's distribution lies within -t and t with this probability.

    >>> round(student(0.95, freedom=2), 3)
    4.303
    """
    low = 0.0  # bisect over the angle of t = sqrt(freedom) tan(angle), whose range is finite
    high = math.pi / 2
    for _ in range(60):
        middle = (low + high) / 2
        if _integrate_student(middle, freedom) < probability:
            low = middle
        else:
            high = middle
    return math.sqrt(freedom) * math.tan(low)


def _integrate_student(angle: float, freedom: int) -> float:
    """Return the probability of lying within -t and t = sqrt(freedom) tan(angle).

    Abramowitz and Stegun, Handbook of Mathematical Functions, 26.7.3 and 26.7.4.
    """
    term = math.cos(angle) if freedom % 2 else 1.0
    total = 0.0
    for power in range(2 + freedom % 2, freedom + 1, 2):
        total += term
        term *= math.cos(angle) ** 2 * (power - 1) / power
    if freedom % 2:
        return 2 / math.pi * (angle + math.sin(angle) * total)
    return math.sin(angle) * total


@cache
def _compute_half_width(size: int) -> float:
    """Return half the width of an interval, in standard deviations of a sample."""
    return student(CONFIDENCE, size - 1) / math.sqrt(size)


def _average_logarithms(values: Sequence[float]) -> float:
    return fmean(map(math.log, values))


def _estimate_interval(logarithms: Sequence[float]) -> Interval:
    """Return the geometric mean of a sample with its interval, given the sample's logarithms."""
    mean = fmean(logarithms)
    size = len(logarithms)
    half_width = stdev(logarithms) * _compute_half_width(size) if size > 1 else math.inf
    return Interval(math.exp(mean), math.exp(mean - half_width), _exp(mean + half_width), size)


def _exp(power: float) -> float:
    """Return e to a power, or infinity where `math.exp` is about to overflow."""
    return math.exp(power) if power < 700 else math.inf


def _compare_reaches(first: Reach, second: Reach) -> int:
    """Return -1 if the first was faster, 1 if the second was, 0 if they were equally fast or it is unknown."""
    if first.reached and first.time_s < second.time_s:
        return -1
    if second.reached and second.time_s < first.time_s:
        return 1
    return 0
