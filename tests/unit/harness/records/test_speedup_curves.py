"""The speedup at the loss reached so far is the one that a run with that target reports."""

import numpy as np
import pytest
from trained_runs import curve

from harness.records.speedup_curves import EFFICIENCY, SPEEDUP, VALUE, derive_curves
from harness.target import Target


@pytest.mark.parametrize("metric", ["train/loss", "eval/accuracy"])
def test_each_point_of_smooth_curves_is_the_result_for_that_target(metric):
    rows = [row | {"time/exchange_s": 0.01} for row in curve(3, epoch_s=0.4, rows=20)]
    baseline = curve(2, epochs=5)
    points = [point.values for point in derive_curves(rows, baseline, Target(None, metric, 0.5))]
    assert len(points) == 15
    for point in points[:-1]:
        target = Target(None, metric, point[VALUE])
        ours = target.summary(rows)
        theirs = target.summary(baseline)
        assert point[SPEEDUP] == pytest.approx(theirs["target/time_s"] / ours["target/time_s"])
        assert point[EFFICIENCY] == pytest.approx(2 / 3, rel=0.01)


def make_noisy_rows():
    noise = np.random.default_rng(0).normal(0, 0.03, size=41)
    return [row | {"train/loss": row["train/loss"] + noise[place]} for place, row in enumerate(curve(3, rows=40))]


def test_a_noisy_run_does_not_beat_itself():
    points = derive_curves(make_noisy_rows(), make_noisy_rows(), Target(None))
    assert 10 < len(points) < 40
    for point in points:
        assert (point.values[SPEEDUP], point.values[EFFICIENCY]) == pytest.approx((1, 1))


def test_no_later_row_moves_a_point_that_was_sent():
    rows = make_noisy_rows()
    rows[30]["train/loss"] = 50.0
    final = derive_curves(rows, curve(1), Target(None))
    for count in range(4, len(rows)):
        sent = derive_curves(rows[:count], curve(1), Target(None), has_ended=False)
        assert sent and sent == final[: len(sent)]


def test_a_run_that_gets_worse_or_has_no_baseline_has_no_points():
    rising = [row | {"train/loss": 1 + row["progress/epoch"]} for row in curve(2)]
    assert not any(derive_curves(rising, curve(2), Target(None)))
    assert not any(derive_curves(curve(2), [], Target(None)))
    assert not any(derive_curves([row | {"train/loss": "nan"} for row in curve(2)], curve(2), Target(None)))
