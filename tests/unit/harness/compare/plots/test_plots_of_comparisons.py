"""The figures of a comparison show the numbers of its table."""

import numpy as np
import pytest
from run_folders import write_run
from studies import LAWS, write_planted, write_study

from harness.compare.grouping.cells import Cell
from harness.compare.plots import accuracy, causes, curves, scaling, timelines, tradeoffs
from harness.compare.plots.catalogue import PLOTS, drawn
from harness.compare.plots.looks import looks
from harness.compare.plots.selection import MISSED, left_out
from harness.compare.ranking.rows import tables
from harness.compare.reading.runs import read_runs


def table_of(folder):
    (table,) = tables(read_runs([folder])[0])
    return table


def points(line):
    return list(zip(line.x, line.y, strict=True))


@pytest.fixture(scope="module")
def study(tmp_path_factory):
    return table_of(write_study(tmp_path_factory.mktemp("study"), seeds=(0, 1), rows=20))


def lines_of(figure, *parts):
    """The lines whose names have these parts, without the edges of their bands."""
    named = [each for each in figure.data if all(part in (each.name or "") for part in parts)]
    return [each for each in named if each.line.width]


def test_twins_share_a_colour_and_only_the_simulated_one_is_dashed(study):
    found = {look.name: look for look in looks(study)}
    real, simulated = found["hogwild, 4 workers, real"], found["hogwild, 4 workers, simulated"]
    assert real.shade == simulated.shade and real.colour != found["local_sgd, 4 workers, real"].colour
    assert (real.stroke, simulated.stroke) == ("solid", "dash")
    assert len({(look.shade, look.stroke) for look in found.values()}) == len(found) == 24


def test_every_plot_has_data_and_few_points(study):
    found = {plot.name: figure for plot, figure in drawn(study)}
    need_baselines = {"speedup_over_loss", "statistical_efficiency_over_loss"}  # the study has no folders of these
    assert {plot.name for plot in PLOTS} - found.keys() == need_baselines
    for name, figure in found.items():
        assert figure.layout.title.text and all(len(trace.x) <= 500 for trace in figure.data), name


def test_curves_are_means_of_seeds_at_the_same_epochs(tmp_path):
    for seed, factor in enumerate((1, 3)):
        folder = write_run(tmp_path / f"{seed}", seed=seed)
        rows = [(0, 0, 4), (1, factor, 2 * factor), (2, 2 * factor, factor)]
        text = '{{"progress/epoch": {}, "time/run_s": {}, "train/loss": {}}}\n'
        (folder / "history.jsonl").write_text("".join(text.format(*row) for row in rows))
    found = curves.curve(Cell(read_runs([tmp_path])[0]), "time/run_s")
    assert (found.x.tolist(), found.y.tolist()) == ([0, 2, 4], [4, 4, 2])
    assert found.low[0].tolist() == found.high[0].tolist() == [0, 2]  # edges over the same x cannot cross
    assert [*found.low[1], *found.high[1]] == pytest.approx([4, 1, 4, 4 + 2 * 2 / 3])


def test_the_speedup_plot_shows_the_tables_speedups_and_the_fitted_laws(study):
    figure = scaling.throughput_speedup(study)
    (line,) = lines_of(figure, "hogwild, real")
    group = [look for look in looks(study) if look.series == line.name]
    table = {look.cell.num_workers: look.line.speedups["throughput"].value for look in group}
    assert dict(points(line)) == pytest.approx(table, rel=1e-4)
    (law,) = [each for each in lines_of(figure, "universal") if each.line.color == line.line.color]
    assert np.interp(8, law.x, law.y) == pytest.approx(LAWS["hogwild"].speedup(8), rel=0.1)


def test_scaling_laws_are_not_fitted_to_too_few_worker_counts(tmp_path):
    table = table_of(write_study(tmp_path, ("all_reduce",), workers=(1, 2), seeds=(0,), rows=2))
    assert not lines_of(scaling.throughput_speedup(table), "law")


def test_the_bars_of_time_fractions_sum_to_100_percent(study):
    figure = causes.time_shares(study)
    assert np.sum([trace.x for trace in figure.data], axis=0) == pytest.approx(100)
    assert len(figure.layout.annotations) == len(figure.data[0].x) <= causes.MOST
    assert all(note.x <= 100 for note in figure.layout.annotations)  # Plotly hides what is beyond the axis


def test_staleness_is_plotted_as_a_distribution(study):
    lines = causes.staleness(study).data
    assert len(lines) == 6 and all(sum(line.y) == pytest.approx(1, abs=2e-3) for line in lines)
    assert all(list(line.y) == sorted(line.y) for line in causes.cumulative_staleness(study).data)


def test_no_point_lies_beyond_the_pareto_frontier(study):
    figure = tradeoffs.time_and_bytes(study)
    real = [point for line in lines_of(figure, "real") for point in points(line)]
    frontier = points(lines_of(figure, "frontier")[0])
    assert len(frontier) > 1 and set(frontier) <= set(real)
    assert all(any(x <= a and y <= b for x, y in frontier) for a, b in real)


def test_plotted_errors_equal_the_errors_in_the_table(study):
    (line,) = lines_of(accuracy.error_over_workers(study), "hogwild")
    rows = [row for row in study.rows if row.name == "hogwild"]
    errors = {row.lines[0].cell.num_workers: 100 * row.errors["time_per_epoch"].signed for row in rows}
    assert dict(points(line)) == pytest.approx(errors, rel=1e-3)


def test_the_accuracy_plot_shows_predicted_over_measured_times(study):
    lines = [line for line in accuracy.predicted_and_measured(study).data if line.mode == "markers+text"]
    ratios = [simulated / real for line in lines for real, simulated in points(line)]
    assert len(ratios) == 12 and min(ratios) > 0.8 and max(ratios) < 1.05  # planted: 0.92


def test_a_cell_that_missed_its_target_with_one_seed_has_no_time_to_target(tmp_path):
    keys = "target__time_s", "speedup__time_to_target", "stat__efficiency_ratio", "stat__epochs_to_target"
    missed = dict.fromkeys(keys) | {"target__reached": False}
    for count in (2, 4):
        write_planted(tmp_path / f"{count}", "all_reduce", count, 0, "real")
        write_planted(tmp_path / f"missed {count}", "local_sgd", count, 0, "real", **missed)
        write_planted(tmp_path / f"reached {count}", "local_sgd", count, 1, "real")
    table = table_of(tmp_path)
    for draw in (scaling.time_speedup, tradeoffs.efficiency_plane, tradeoffs.time_and_bytes):
        assert lines_of(draw(table), "all_reduce") and not lines_of(draw(table), "local_sgd"), draw
        assert set(left_out(draw(table))[MISSED]) == {"local_sgd, 2 workers", "local_sgd, 4 workers"}
    assert lines_of(scaling.throughput_speedup(table), "local_sgd")


def test_real_and_simulated_timelines_end_together(study):
    figure = timelines.first_steps(study)
    assert figure.layout.yaxis.ticktext[0] == "worker 0, simulated" and "worker 0, real" in figure.layout.yaxis.ticktext
    ends = [begin + length for trace in figure.data for begin, length in zip(trace.base, trace.x, strict=True)]
    assert max(ends) > 5 * min(ends) > 0


@pytest.mark.parametrize("draw", [curves.loss_over_time, causes.staleness, causes.update_times])
def test_every_cell_is_drawn_or_named_as_left_out(study, draw):
    figure = draw(study)
    visible = {line.name for line in figure.data if line.visible is True and line.x != (None,)} - {"target"}
    named = [name for names in left_out(figure).values() for name in names]
    assert sorted([*visible, *named]) == sorted(look.name for look in looks(study))


def test_a_colour_means_one_algorithm_in_all_tables(tmp_path):
    for problem in (1, -1):  # with opposite rankings
        for number in range(14):
            found = {"config": {"problem": {"seed": problem}}, "perf__time_per_epoch_s": 20 + problem * number}
            write_run(tmp_path / f"{problem} {number}", algorithm=f"a{number}", **found)
    first, second = ({look.name: look.colour for look in looks(table)} for table in tables(read_runs([tmp_path])[0]))
    assert first == second and len(set(first.values()) - {*causes.COLOURS, *timelines.COLOURS}) == 14
