"""Figures of sweeps: the result over a varied number, one colour for an algorithm, and logarithmic time."""

import pytest
from planted_sweeps import Study
from trained_runs import curve, write_trained

import twinclock
from harness.compare.plots.looks import looks
from harness.compare.ranking.rows import tables
from harness.compare.reading.runs import read_runs
from harness.records.colours import colour_algorithm
from harness.records.record import Record
from harness.target import Target


def results(folder):
    """Return the points of each line of the figures over settings."""
    figures = twinclock.compare(folder).figures
    return {
        name.removeprefix("result_over_"): [
            (line.name, *zip(line.x, line.y, strict=True)) for line in figure.data if line.x != (None,)
        ]
        for name, figure in figures.items()
        if name.startswith("result_over_")
    }


def test_each_swept_setting_of_a_grid_gets_a_figure_with_a_line_per_value_of_the_other(tmp_path):
    for rate, period in ((0.1, 1), (0.1, 2), (1.0, 1), (1.0, 2)):
        config = {"algorithm": {"learning_rate": rate}, "hardware": {"period": period, "copy": period}}
        write_trained(tmp_path / f"{rate} {period}", "a", curve(period * (3 if rate < 1 else 1)), config=config)
    found = results(tmp_path)
    assert found["hardware_period"] == [
        ("a(learning_rate=1)", (1, 1), (2, 2)),
        ("a(learning_rate=0.1)", (1, 3), (2, 6)),
    ]
    assert [line[1:] for line in found["algorithm_learning_rate"]] == [((0.1, 3), (1, 1)), ((0.1, 6), (1, 2))]


@pytest.mark.parametrize(("needs", "expected"), [(2, [((1, 2),), ((2, 3),)]), (30, [((1, 0.75), (2, 0.8))])])
def test_missed_targets_are_drawn_apart_and_the_metric_replaces_time_if_all_miss(tmp_path, needs, expected):
    for period, epochs in ((1, needs), (2, 40)):
        write_trained(tmp_path / f"{period}", "a", curve(epochs), config={"algorithm": {"period": period}})
    assert [line[1:] for line in results(tmp_path)["algorithm_period"]] == expected


def test_a_swept_target_gives_one_figure_for_all_its_tables(tmp_path):
    for loss in (0.5, 0.4):
        write_trained(tmp_path / f"{loss}", "a", curve(2), target=Target(loss))
    assert results(tmp_path) == {"target_loss": [("a", (0.4, 3), (0.5, 2))]}


def test_a_sweepers_trials_are_plotted_as_points_and_unrelated_runs_are_not(tmp_path):
    for number in (1, 2):
        config = {"algorithm": {"learning_rate": number / 10, "period": number}}
        write_trained(tmp_path / f"{number}", "a", curve(number), config=config)
    assert not results(tmp_path)
    for number in (1, 2):
        Record(tmp_path / f"{number}").amend(
            {"varied": {"algorithm.period": number, "algorithm.learning_rate": number / 10}}
        )
    expected = [("a(learning_rate=0.1)", (1, 1)), ("a(learning_rate=0.2)", (2, 2))]
    assert results(tmp_path)["algorithm_period"] == expected


def test_an_algorithm_keeps_its_colour_and_does_not_hide_the_others(tmp_path):
    for name, needs in (*((f"a(period={period})", period) for period in range(1, 8)), ("b", 9)):
        config = {"hardware": {"latency_s": needs}}
        write_trained(tmp_path / name, name, curve(needs), config=config)
    (table,) = tables(read_runs([tmp_path])[0])
    assert len({look.colour for look in looks(table)}) == 2 and len({look.tint for look in looks(table)}) == 8
    figure = twinclock.compare(tmp_path).figures["loss_over_time"]
    assert any(line.name.startswith("b") and line.visible is True for line in figure.data)


def test_on_a_logarithmic_axis_curves_and_bands_begin_at_their_first_evaluation(tmp_path):
    for seed in (0, 1):
        write_trained(tmp_path / f"slow {seed}", "slow", curve(2, epoch_s=100, rows=5), seed=seed)
    write_trained(tmp_path / "fast", "fast", curve(2, rows=1))
    figure = twinclock.compare(tmp_path).figures["loss_over_time"]
    assert figure.layout.xaxis.type == "log"
    assert [(line.x[0], line.y[0]) for line in figure.data if line.name == "slow"] == [(200, 0.5)] * 3
    assert [line.mode for line in figure.data if line.name == "fast"] == ["lines+markers"]  # its only point


def test_the_mean_of_seeds_that_ended_at_the_target_reaches_it(tmp_path):
    for needs in (2, 4):
        rows, config = curve(needs, epochs=needs), {"budget": {"until_target": True}}
        write_trained(tmp_path / f"{needs}", "a", rows, seed=needs, config=config)
    *_, mean, target, _remark = twinclock.compare(tmp_path).figures["loss_over_time"].data
    assert (mean.x[-1], mean.y[-1]) == (3, target.y[0])


def test_all_panels_get_a_logarithmic_time_axis_if_one_needs_it(tmp_path):
    for latency_s, slow_s in ((0.001, 1), (0.1, 100)):
        config = {"hardware": {"latency_s": latency_s}}
        for name, epoch_s in (("a", 1), ("b", slow_s)):
            write_trained(tmp_path / f"{name} {latency_s}", name, curve(2, epoch_s, rows=10), config=config)
    figure = twinclock.compare(tmp_path).figures["loss_over_time"]
    assert [axis.type for axis in figure.select_xaxes()] == ["log", "log"]


@pytest.mark.parametrize(("workers", "is_ideal_seen"), [((1, 4, 16), True), ((4, 8, 16), False)])
def test_the_ideal_line_does_not_stretch_an_axis_and_is_named_only_where_it_is_seen(tmp_path, workers, is_ideal_seen):
    study = Study(tmp_path)
    for count, speedup in zip(workers, (0.9, 1.5, 1.8), strict=True):
        study.add("ddp", 1 / speedup, workers=count)
    figures = study.compare().figures
    for name in ("speedup_over_workers", "throughput_over_workers", "time_speedup", "throughput_speedup"):
        assert 1.8 < 10 ** figures[name].layout.yaxis.range[1] < 2.5, name
        assert ("ideal" in [trace.name for trace in figures[name].data if trace.showlegend]) == is_ideal_seen, name


def test_a_loss_of_a_few_percent_does_not_fill_the_axis_of_speedups(tmp_path):
    study = Study(tmp_path)
    for count, speedup in ((2, 0.99), (4, 0.96)):
        study.add("ddp", 1 / speedup, workers=count)
    low, high = study.compare().figures["speedup_over_workers"].layout.yaxis.range
    assert 10**low < 0.85 and 10**high > 1.15


def list_colours(folder, epochs_s):
    """Return the colours that each algorithm has in the figures of a sweep, given the time of its epochs."""
    study = Study(folder)
    for name, epoch_s in epochs_s.items():
        for workers in (2, 4):
            study.add(name, epoch_s, workers=workers)
    figures = study.compare().figures
    colours = {name: set() for name in epochs_s}
    for figure in ("speedup_over_workers", "loss_over_epochs", "efficiency_plane"):
        for trace in figures[figure].data:
            if trace.legendgroup in colours or trace.name in colours:
                colours[trace.name.partition(",")[0]].add(trace.line.color)
    return colours


def test_an_algorithm_has_one_colour_whatever_its_rank_and_its_rivals(tmp_path):
    first = list_colours(tmp_path / "first", {"all_reduce": 0.25, "mine": 0.5})
    second = list_colours(tmp_path / "second", {"another": 0.125, "mine": 0.25, "all_reduce": 0.5})
    assert first.items() <= second.items()
    assert [len(colours) for colours in second.values()] == [1, 1, 1] and len(set.union(*second.values())) == 3


def test_the_shades_of_variants_follow_their_settings_and_not_their_ranks(tmp_path):
    shades = []
    for epochs_s in ((0.25, 0.5, 1), (0.5, 1, 0.25)):
        study = Study(tmp_path / f"{epochs_s}")
        for period, epoch_s in zip((2, 4, 16), epochs_s, strict=True):
            study.add("local_sgd", epoch_s, typed={"period": period})
        figure = study.compare().figures["loss_over_time"]
        shades.append({trace.name: trace.line.color for trace in figure.data if trace.name.startswith("local_sgd")})
    assert shades[0] == shades[1] and len(set(shades[0].values())) == 3
    assert shades[0]["local_sgd(period=4)"] == colour_algorithm("local_sgd")
