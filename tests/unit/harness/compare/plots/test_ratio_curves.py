"""The speedup and the statistical efficiency over the loss reached."""

import shutil

import numpy as np
import pytest
from trained_runs import curve, write_baseline, write_sweep, write_trained

from harness.compare.plots.captions import get_caption
from harness.compare.plots.catalogue import list_plots
from harness.compare.plots.ratio_curves import speedup_over_loss, statistical_efficiency_over_loss
from harness.compare.plots.selection import left_out
from harness.compare.ranking.rows import tables
from harness.compare.reading.runs import read_runs
from harness.records.record import Record
from harness.target import Target

ROUNDED = 1e-4  # a figure has five digits


def read_table(*folders):
    (table,) = tables(read_runs(folders)[0])
    return table


def list_curves(figure, name="ddp"):
    """Return the traces of a cell's band, if it has one, and then that of its mean."""
    return [trace for trace in figure.data if trace.name.startswith(name) and len(trace.x) > 1]


def test_the_curves_go_in_the_direction_of_training_and_mark_the_target(tmp_path):
    baseline = write_baseline(tmp_path, "sgd", curve(2))
    table = read_table(write_trained(tmp_path / "run", "ddp", curve(4, epoch_s=0.125, epochs=20), baseline))
    assert {"speedup_over_loss", "statistical_efficiency_over_loss"} < {plot.name for plot in list_plots(table)}
    for figure, ratio in ((speedup_over_loss(table), 4), (statistical_efficiency_over_loss(table), 0.5)):
        (mean,) = list_curves(figure)
        assert mean.y == pytest.approx([ratio] * len(mean.x), rel=ROUNDED)
        left, right = figure.layout.xaxis.range
        assert left > right and mean.x[0] > 0.5 > mean.x[-1]
        assert [trace.x for trace in figure.data if trace.name == "target"] == [(0.5, 0.5)]
        assert "the table" not in get_caption(figure)


def test_a_metric_that_rises_is_drawn_from_low_to_high(tmp_path):
    target = Target(None, "eval/accuracy", 0.5)
    baseline = write_baseline(tmp_path, "sgd", curve(2), target=target)
    figure = speedup_over_loss(read_table(write_trained(tmp_path / "run", "ddp", curve(2), baseline, target)))
    left, right = figure.layout.xaxis.range
    assert left < 0.5 < right and figure.layout.xaxis.title.text == "eval/accuracy reached"


def test_seeds_are_averaged_geometrically_within_a_band_and_simulated_runs_are_dashed(tmp_path):
    for kind in ("real", "simulated"):
        for seed, epoch_s in enumerate([1, 0.25]):
            baseline = write_baseline(tmp_path, "sgd", curve(2), kind=kind, seed=seed)
            write_trained(tmp_path / f"jobs/{kind}{seed}", "ddp", curve(2, epoch_s), baseline, kind=kind, seed=seed)
    traces = list_curves(speedup_over_loss(read_table(tmp_path / "jobs")))
    assert [np.mean(trace.y) for trace in traces] == pytest.approx([1, 4, 2] * 2, rel=ROUNDED)
    assert [trace.line.dash for trace in traces[2::3]] == ["solid", "dash"]


def test_a_loss_that_goes_back_does_not_turn_the_curve_around(tmp_path):
    rows = curve(2, rows=20)
    rows[10]["train/loss"] = rows[5]["train/loss"]
    baseline = write_baseline(tmp_path, "sgd", curve(2))
    (mean,) = list_curves(speedup_over_loss(read_table(write_trained(tmp_path / "run", "ddp", rows, baseline))))
    # Only the mean of the rows around the setback is late; the other rows are those of the baseline.
    assert (np.diff(mean.x) < 0).all() and sum(abs(value - 1) > ROUNDED for value in mean.y) == 1


def test_a_value_that_is_not_finite_is_skipped(tmp_path):
    rows = curve(2, rows=20)
    rows[15]["train/loss"] = float("nan")
    baseline = write_baseline(tmp_path, "sgd", curve(2))
    folder = write_trained(tmp_path / "run", "ddp", curve(2, rows=20), baseline)
    Record(folder).rewrite(rows)
    (mean,) = list_curves(speedup_over_loss(read_table(folder)))
    assert mean.y == pytest.approx([1] * 19, rel=ROUNDED)


def test_each_run_is_compared_with_the_best_baseline(tmp_path):
    figure = statistical_efficiency_over_loss(read_table(write_sweep(tmp_path, {0.1: [4], 0.2: [2]})))
    (mean,) = list_curves(figure, "ddp(learning_rate=0.1)")
    assert mean.y[1::2] == pytest.approx([0.5] * 50, rel=ROUNDED)  # the others lie between the baseline's rows


def test_the_baseline_has_the_speed_that_the_run_has_measured(tmp_path):
    baseline = write_baseline(tmp_path, "sgd", curve(2), kind="real")
    write_trained(tmp_path / "run", "ddp", curve(2, 0.5), baseline, kind="real", speedup__timing_factor=1.5)
    (mean,) = list_curves(speedup_over_loss(read_table(tmp_path / "run")))
    assert mean.y == pytest.approx([3] * len(mean.x), rel=ROUNDED)


def test_a_run_without_its_baseline_has_no_curve(tmp_path):
    baselines = [write_baseline(tmp_path, "sgd", curve(2)) for _ in range(2)]
    for name, baseline in zip(("ddp", "gossip", "hogwild"), (*baselines, None), strict=True):
        write_trained(tmp_path / "jobs" / name, name, curve(2), baseline, config={"baseline": "named"})
    shutil.rmtree(baselines[1])
    figure = speedup_over_loss(read_table(tmp_path / "jobs"))
    assert list_curves(figure) and sorted(name for (name,) in left_out(figure).values()) == ["gossip", "hogwild"]
    assert speedup_over_loss(read_table(tmp_path / "jobs/gossip", tmp_path / "jobs/hogwild")) is None
