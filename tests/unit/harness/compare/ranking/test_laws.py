"""Fits recover the parameters that speedups were made with."""

import numpy as np
import pytest

from harness.compare.ranking.laws import Law, amdahl, universal

WORKERS = [1, 2, 4, 8, 16, 32]


@pytest.mark.parametrize(
    "planted", [Law(1, 0, 0), Law(1, 0.05, 0), Law(0.6, 0.2, 0), Law(1, 0.03, 1e-3), Law(2, 0, 1e-2)]
)
def test_known_parameters_of_a_scaling_law_are_recovered(planted):
    speedups = [planted.speedup(workers) for workers in WORKERS]
    found = universal(WORKERS, speedups)
    assert vars(found) == pytest.approx(vars(planted), abs=1e-9)
    if not planted.crosstalk:
        assert vars(amdahl(WORKERS, speedups)) == pytest.approx(vars(planted), abs=1e-9)


def test_small_noise_changes_the_fitted_parameters_only_a_little():
    planted, random = Law(1, 0.05, 2e-3), np.random.default_rng(0)
    workers = WORKERS * 5
    speedups = [planted.speedup(each) * random.lognormal(0, 0.02) for each in workers]
    found = universal(workers, speedups)
    assert (found.contention, found.crosstalk) == pytest.approx((planted.contention, planted.crosstalk), rel=0.2)


def test_no_parameter_is_negative_where_speedups_are_superlinear():
    found = universal([1, 2, 4, 8], [1, 2.5, 6, 14])
    assert found.contention == found.crosstalk == 0


def test_no_scaling_law_is_fitted_to_too_few_worker_counts():
    assert amdahl([1, 2, 2], [1, 2, 2.1]) is None and amdahl([], []) is None
    assert universal([1, 2, 4], [1, 2, 3]) is None
