"""The speedup at the loss reached so far is the one that a run with that target reports."""

import numpy as np
import pytest
from scipy.optimize import isotonic_regression
from trained_runs import curve

from harness.records.speedup_curves import EFFICIENCY, SPEEDUP, VALUE, derive_curves
from harness.target import Target


@pytest.mark.parametrize("metric", ["train/loss", "eval/accuracy"])
def test_each_point_of_smooth_curves_is_the_result_for_that_target(metric):
    rows = [row | {"time/exchange_s": 0.01} for row in curve(3, epoch_s=0.4, rows=20)]
    baseline = curve(2, epochs=5)
    points = derive_curves(rows, baseline, Target(None, metric, 0.5))
    assert [bool(point) for point in points] == [False] + 15 * [True] + 5 * [False]
    for point in points[1:15]:
        target = Target(None, metric, point[VALUE])
        ours = target.summary(rows)
        theirs = target.summary(baseline)
        assert point[SPEEDUP] == pytest.approx(theirs["target/time_s"] / ours["target/time_s"])
        assert point[EFFICIENCY] == pytest.approx(2 / 3, rel=0.01)


def test_the_value_reached_is_the_end_of_scipys_fit_to_the_rows_so_far():
    noise = np.random.default_rng(0).normal(0, 0.03, size=41)
    rows = [row | {"train/loss": row["train/loss"] + noise[place]} for place, row in enumerate(curve(3, rows=40))]
    losses = [row["train/loss"] for row in rows]
    points = derive_curves(rows, curve(1), Target(None))
    for place in range(3, len(rows)):
        assert points[place][VALUE] == pytest.approx(isotonic_regression(losses[: place + 1], increasing=False).x[-1])


def test_a_run_that_gets_worse_or_has_no_baseline_has_no_points():
    rising = [row | {"train/loss": 1 + row["progress/epoch"]} for row in curve(2)]
    assert not any(derive_curves(rising, curve(2), Target(None)))
    assert not any(derive_curves(curve(2), [], Target(None)))
    assert not any(derive_curves([row | {"train/loss": "nan"} for row in curve(2)], curve(2), Target(None)))
