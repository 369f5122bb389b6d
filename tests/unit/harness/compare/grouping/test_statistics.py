"""Intervals hold the truth as often as they promise; correlation and missing runs are as defined."""

import math
import random

import pytest
from scipy import stats

from harness.compare.grouping.statistics import (
    MANY,
    Interval,
    Reach,
    geometric_mean,
    kendall,
    missing_runs,
    ratio,
    spread,
    student,
    widen_for_shared_baselines,
)

TRIALS = 1500


def coverage(draw, truth, trials=TRIALS):
    """The share of intervals that hold the truth."""
    found = (draw() for _ in range(trials))
    return sum(interval.low <= truth <= interval.high for interval in found) / trials


@pytest.mark.parametrize("seeds", [2, 3, 5])
def test_intervals_contain_the_true_mean_in_95_of_100_cases(seeds):
    rng = random.Random(seeds)
    share = coverage(lambda: geometric_mean([[3.0 * rng.lognormvariate(0, 0.2)] for _ in range(seeds)]), truth=3.0)
    assert 0.93 < share < 0.97  # 3.5 standard deviations of a share over so many trials


@pytest.mark.parametrize("num_users", [[3], [5], [2, 1], [2, 2, 2], [1, 1, 1]], ids=str)
def test_intervals_of_speedups_that_share_baselines_contain_the_truth_as_often(num_users):
    rng = random.Random(0)

    def draw():
        speedups = []
        for count in num_users:
            baseline_s = 6.0 * rng.lognormvariate(0, 0.2)
            speedups += [[baseline_s / (2.0 * rng.lognormvariate(0, 0.2))] for _ in range(count)]
        return widen_for_shared_baselines(geometric_mean(speedups), num_users)

    assert 0.92 < coverage(draw, truth=3.0) < 0.97  # Student's t is only approximate for such a mixture


def test_a_percentile_bootstrap_of_three_seeds_covers_the_truth_too_seldom():
    rng = random.Random(0)

    def bootstrap():
        sample = [rng.gauss(0, 0.2) for _ in range(3)]
        means = sorted(sum(rng.choices(sample, k=3)) / 3 for _ in range(200))
        return Interval(0, means[4], means[-5], size=3)

    assert coverage(bootstrap, truth=0.0, trials=400) < 0.85


def test_error_intervals_cover_the_truth_if_seeds_and_repetitions_both_vary():
    """The simulator is 10% slow; seeds shift both twins alike, and by 5% each by itself; the real one is noisy too."""
    rng = random.Random(1)

    def error():
        seeds = [rng.lognormvariate(0, 0.3) for _ in range(3)]
        own = [rng.lognormvariate(0, 0.05) for _ in seeds]
        real = [[seed * rng.lognormvariate(0, 0.05) for _ in range(4)] for seed in seeds]
        return ratio([[1.1 * seed * shift] for seed, shift in zip(seeds, own, strict=True)], real)

    assert 0.93 < coverage(error, truth=1.1) < 0.97


def test_with_one_seed_the_repetitions_are_the_sample():
    found = ratio([[1.0]], [[1.0, 1.1, 0.9]])
    assert found.size == 3 and found.is_known


def test_the_interval_of_a_ratio_includes_the_noise_of_both_real_machines():
    rng = random.Random(4)

    def lead():
        return ratio(*([[rng.lognormvariate(0, 0.1) for _ in range(4)]] for _ in range(2)))

    assert 0.93 < coverage(lead, truth=1.0) < 0.97


def test_one_run_has_no_interval_and_a_zero_gives_a_mean_of_zero():
    assert not geometric_mean([[2.0]]).is_known and spread([2.0]) is None
    assert geometric_mean([[2.0], [0.0]]).value == 0


@pytest.mark.parametrize("freedom", [1, 2, 3, 4, 7, 30])
def test_student_quantiles_match_scipy(freedom):
    assert student(0.95, freedom) == pytest.approx(stats.t.ppf(0.975, freedom), rel=1e-9)


def test_missing_runs_counts_the_runs_needed_to_exclude_a_bound():
    """So many more runs of the same spread give an interval that no longer holds a bound; one less does not."""
    sample = [math.log(1.02) + step for step in (-0.03, 0.0, 0.03)]
    interval = geometric_mean([[math.exp(value)] for value in sample])
    more = missing_runs(interval, 0.95, 1.05)
    deviation, distance = 0.03, math.log(1.05 / 1.02)

    def half(size):
        return stats.t.ppf(0.975, size - 1) * deviation / math.sqrt(size)

    assert 0 < more < MANY and half(3 + more) < distance <= half(2 + more)


@pytest.mark.parametrize(
    ("low", "high", "missing"), [(0.96, 1.04, False), (1.06, 1.2, False), (0.7, 0.8, False), (0.96, 1.06, True)]
)
def test_only_an_interval_that_contains_a_bound_needs_more_runs(low, high, missing):
    assert bool(missing_runs(Interval(math.sqrt(low * high), low, high, size=3), 0.95, 1.05)) == missing


def test_a_single_run_is_never_enough_for_a_verdict():
    assert missing_runs(geometric_mean([[1.0]]), 0.95, 1.05) > 0


def test_kendalls_tau_matches_scipy():
    rng = random.Random(2)
    pairs = [(rng.random(), rng.random()) for _ in range(9)]
    found = kendall([(Reach(first, True), Reach(second, True)) for first, second in pairs])
    assert found == pytest.approx(stats.kendalltau(*zip(*pairs, strict=True)).statistic)


def test_missed_targets_count_only_where_their_order_is_known():
    fast, slow, missed_late, missed_early = Reach(1, True), Reach(2, True), Reach(3, False), Reach(0.5, False)
    assert kendall([(fast, fast), (missed_late, missed_late)]) == 1.0
    assert kendall([(fast, slow), (missed_early, missed_early)]) is None
    assert kendall([(missed_late, missed_late), (missed_early, missed_early)]) is None
