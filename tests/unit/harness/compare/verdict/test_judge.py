"""One rule decides whether a method beats another. SciPy's t-tests are the judge of that rule."""

import re

import numpy as np
import pytest
from planted_sweeps import Study
from scipy import stats

from harness.compare.verdict.judge import Times, judge
from harness.records.noise import Noise


def by_seed(times, first_seed=0):
    return {first_seed + place: [time_s] for place, time_s in enumerate(times)}


def test_with_equal_seeds_a_method_wins_where_the_paired_t_test_says_so():
    random = np.random.default_rng(0)
    outcomes = set()
    for _ in range(100):
        first = random.lognormal(0, 0.5, size=4)
        second = first * random.lognormal(0.15, 0.1, size=4)
        test = stats.ttest_rel(np.log(second), np.log(first))
        verdict = judge(Times(by_seed(first)), Times(by_seed(second)))
        assert verdict.wins == (test.pvalue < 0.05 and test.statistic > 0)
        outcomes.add(verdict.wins)
    assert outcomes == {True, False}


def test_methods_without_a_seed_in_common_are_compared_unpaired():
    first = Times(by_seed([1.0, 1.1, 0.9]))
    assert judge(first, Times(by_seed([2.0, 2.2, 1.8], first_seed=3))).wins
    assert not judge(first, Times(by_seed([1.2, 1.3, 1.1], first_seed=3))).wins


@pytest.mark.parametrize(
    ("lead", "options", "wins"),
    [
        (1.09, {}, False),
        (1.11, {}, True),
        (1.02, {"is_exact": True}, True),
        (1.005, {"is_exact": True}, False),
        (1.3, {"uncertainty": 0.4}, False),
    ],
)
def test_single_runs_need_a_lead_beyond_the_noise(lead, options, wins):
    assert judge(Times({0: [1.0]}, **options), Times({0: [lead]}, **options)).wins == wins


def test_a_lead_below_a_percent_is_a_tie_however_certain():
    assert not judge(Times(by_seed([1, 2, 3])), Times(by_seed([1.005, 2.01, 3.015]))).wins


@pytest.mark.parametrize(
    ("leads", "outcome"),
    [
        ([1.5, 1.8], "undecided"),
        ([1.5, 1.8, 1.6, 1.7], "won"),
        ([0.6, 0.5, 0.55], "lost"),
        ([0.98, 1.01, 1.02], "tied"),
        ([0.9, 1.0, 1.1], "undecided"),
    ],
)
def test_a_tie_needs_an_interval_within_a_tenth_of_equality(leads, outcome):
    first = Times(by_seed([1.0] * len(leads)))
    second = Times(by_seed(leads))
    verdict = judge(first, second)
    assert verdict.outcome == outcome and bool(verdict.seeds_needed) == (outcome == "undecided")
    mirrored = judge(second, first)
    assert mirrored.outcome == verdict.reverse().outcome
    assert mirrored.lead.low == pytest.approx(verdict.reverse().lead.low)


@pytest.mark.parametrize(
    ("lead", "second", "outcome"),
    [
        (1.4, Noise(1.4, curve=0.3), "undecided"),
        (1.5, Noise(1.5, curve=0.3), "won"),
        (1.4, Noise(1.0, curve=0.3), "won"),  # both have trained on the same curve
        (1.05, Noise(1.0, curve=0.3), "tied"),
        (1.05, Noise(1.0, curve=0.3, timing=None), "undecided"),
        (1.2, Noise(1.0, curve=0.3, timing=0.25), "undecided"),
    ],
)
def test_single_runs_are_judged_by_the_noise_of_their_curves_and_timings(lead, second, outcome):
    first = Times({0: [1.0]}, needs_seeds=True, noise=Noise(1.0, curve=0.3))
    assert judge(first, Times({0: [lead]}, needs_seeds=True, noise=second)).outcome == outcome


@pytest.mark.parametrize(("mean", "deviation"), [(0.2, 0.25), (0.0, 0.12), (0.06, 0.1)])
def test_the_needed_seeds_are_the_fewest_that_decide_with_the_same_mean_and_spread(mean, deviation):
    def judge_seeds(count):
        logarithms = mean + deviation * stats.zscore(np.arange(count), ddof=1)
        return judge(Times(by_seed([1.0] * count)), Times(by_seed(np.exp(logarithms))))

    needed = judge_seeds(3).seeds_needed
    assert judge_seeds(needed - 1).outcome == "undecided" != judge_seeds(needed).outcome


def test_more_seeds_cannot_decide_a_lead_within_rough_times():
    verdict = judge(Times(by_seed([1, 1, 1]), uncertainty=0.4), Times(by_seed([1.0, 1.01, 1.02])))
    assert (verdict.outcome, verdict.seeds_needed) == ("undecided", 0)


@pytest.mark.parametrize("typed", [{"period": 2}, {"mixing": "ring"}])
def test_numbers_and_options_that_are_two_percent_apart_both_tie(tmp_path, typed):
    study = Study(tmp_path)
    ((key, value),) = typed.items()
    study.add("a", 0.5, typed=typed)
    study.add("a", 0.51, typed={key: value * 2})
    comparison = study.compare()
    assert re.search(r"a\S+ is not clearly slower", repr(comparison)) and "to decide" not in repr(comparison)
    assert comparison.to_dataframe()["simulated_ties_with_best"].all() and comparison.winners["winner"].isna().all()


@pytest.mark.parametrize(
    ("lead", "seeds", "wins"), [(1.05, [0, 0, 0], False), (1.05, [0, 1, 2], True), (2, [0, 0, 0], True)]
)
def test_real_repetitions_of_one_seed_do_not_stand_for_seeds(tmp_path, lead, seeds, wins):
    study = Study(tmp_path)
    for place, seed in enumerate(seeds):
        study.add("a", 1 + place / 1000, seed=seed, kind="real")
        study.add("b", lead + place / 500, seed=seed, kind="real")
    comparison = study.compare()
    assert comparison.winners["winner"].notna().all() == wins
    assert ("for one seed" in repr(comparison)) == (len(set(seeds)) == 1)


def test_equal_repetitions_of_a_simulation_have_no_interval(tmp_path):
    study = Study(tmp_path)
    for _ in range(3):
        study.add("a", 0.5)
        study.add("b", 1.0)
    assert "interval" not in repr(study.compare())
