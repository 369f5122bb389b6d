"""A report begins with its conclusion, its ranking and a few figures, which show all runs."""

import json
import math
import re
from html import unescape

import pytest
from planted_sweeps import Study
from trained_runs import curve, write_baseline, write_trained

import twinclock
from harness.compare.reading.runs import read_runs
from harness.compare.reports.export import write_figures

PANELS = ["Speedup", "Throughput", "Statistical efficiency", "Loss over run time"]
OPEN = ["Speedup", "Statistical efficiency", "Loss over epochs", "Loss over run time", "Simulated against real time"]
NEEDS = {"a": 2, "b": 3, "c": 4, "d": 5, "e": 8, "missed": 20}  # epochs to the target; the budget has 10


@pytest.fixture(scope="module")
def sweep(tmp_path_factory):
    """Six algorithms on both clocks with two workers. Their epochs take half as long as those of the baseline."""
    runs = tmp_path_factory.mktemp("runs")
    for kind in ("real", "simulated"):
        baseline = write_baseline(runs, "sgd", curve(2, rows=20), kind=kind)
        for name, needs in NEEDS.items():
            write_trained(runs / f"{kind}-{name}", name, curve(needs, epoch_s=0.5, rows=20), baseline, kind=kind)
    return runs


@pytest.fixture(scope="module")
def comparison(sweep):
    return twinclock.compare(sweep)


def with_points(figure):
    return {line.name: line for line in figure.data if line.x != (None,)}


def test_the_report_has_its_conclusion_its_ranking_and_five_figures_and_folds_the_rest_away(comparison):
    unfolded, _, rest = comparison.to_html().partition("more figures</summary>")
    sentences = "<dt>conclusion</dt><dd>[^<]*</dd>\n<dt>hardware</dt><dd>[^<]*</dd>"
    assert re.search(f"{sentences}\n</dl>\n<details open><summary>ranking", unfolded)
    assert "<summary>details of the result</summary>" in unfolded
    assert re.findall("<h3>(.*?)</h3>", unfolded) == OPEN
    assert rest.count("<figure>") >= 3 and "<details open" not in rest


def test_no_number_of_a_table_is_blank(comparison):
    page = comparison.to_html()
    for row in re.findall("<tr[^>]*><td.*?</td><td.*?</td>(.*?)</tr>", page):  # the first two cells name the row
        assert all(re.findall('<td class="right[^>]*>(.*?)</td>', row))
    assert page.count("<table>") > 1 and "\N{EN DASH}" in page  # a real run has no error


def test_without_a_baseline_the_panels_show_times_and_none_is_empty(tmp_path):
    comparison = twinclock.compare(write_trained(tmp_path / "run", "ddp", curve(2)))
    unfolded = comparison.to_html().partition("more figures</summary>")[0]
    assert "<h1>ddp on logistic_regression</h1>" in unfolded
    titles = ["Time to target", "Epochs to the target", "Loss over epochs", "Loss over run time"]
    assert re.findall("<h3>(.*?)</h3>", unfolded) == titles
    assert comparison.figures["speedup_over_workers"].layout.xaxis.title.text == "time to target (virtual s)"


def test_the_report_has_the_command_of_its_sweep_as_text(tmp_path):
    write_trained(tmp_path / "sweep" / "0", "ddp", curve(2))
    (tmp_path / "sweep/sweep.json").write_text(json.dumps({"arguments": ["-m", "seed=0,1", "problem.path=<b>"]}))
    page = twinclock.compare(tmp_path).to_html()
    assert unescape(re.search("<pre>(.*)</pre>", page)[1]) == "twinclock run -m seed=0,1 'problem.path=<b>'"
    assert "path=<b>" not in page


@pytest.mark.parametrize(("name", "factor"), [("speedup", 2), ("statistical_efficiency", 1)])
def test_algorithms_alone_give_bars_with_real_beside_simulated_and_a_miss_is_marked(comparison, name, factor):
    figure = comparison.figures[f"{name}_over_workers"]
    real, simulated = (bars for bars in figure.data if bars.type == "bar" and not bars.showlegend)
    assert figure.layout.yaxis.ticktext == (*NEEDS,)
    for bars in (real, simulated):  # rows are interpolated
        assert bars.x == pytest.approx([factor * 2 / each for each in NEEDS.values()], rel=0.03)
    assert all(0 < below - above < 0.5 for above, below in zip(real.y, simulated.y, strict=True))
    assert [round(note.y) for note in figure.layout.annotations if "*" in note.text] == [5, 5]


def test_algorithms_give_bars_also_if_a_server_takes_a_workers_core(tmp_path):
    baseline = write_baseline(tmp_path, "sgd", curve(2))
    for name, workers in {"a": 2, "b": 2, "served": 1}.items():
        write_trained(tmp_path / name, name, curve(2), baseline, workers=workers)
    figure = twinclock.compare(tmp_path).figures["statistical_efficiency_over_workers"]
    assert sorted(figure.layout.yaxis.ticktext) == ["a, 2 workers", "b, 2 workers", "served, 1 worker"]


def test_the_table_marks_the_speedup_at_the_common_value_and_shows_that_value(comparison):
    assert len(re.findall(r"missed.* 0\.20 = 2\.00 x 0\.10 +0\.667", repr(comparison))) == 2
    assert "some speedups are taken at the best train/loss" in repr(comparison)
    row = comparison.to_dataframe().iloc[-1]
    assert (row["real_time_to_common_value_speedup"], row["real_common_value"]) == pytest.approx((0.2, 2 / 3))


def test_all_curves_and_the_baselines_are_drawn_and_differ_in_grey(comparison):
    lines = with_points(comparison.figures["loss_over_time"])
    del lines["target"]
    assert len(lines) == 14 and all(line.visible is True for line in lines.values())
    assert len({(line.marker.symbol, line.line.dash) for line in lines.values()}) == 14


def test_a_loser_that_runs_long_and_explodes_does_not_fill_the_plot(tmp_path):
    write_trained(tmp_path / "winner", "winner", curve(2))
    rows = [row | {"train/loss": 1 + 100 * row["progress/epoch"]} for row in curve(2, epochs=1000, rows=1000)]
    write_trained(tmp_path / "loser", "loser", rows)
    layout = twinclock.compare(tmp_path).figures["loss_over_time"].layout
    assert layout.xaxis.type == "log" and layout.yaxis.range[1] < math.log10(2)


def test_legends_leave_out_the_settings_that_all_runs_of_an_algorithm_share(tmp_path):
    for size in (4, 8):
        write_trained(tmp_path / f"{size}", f"ddp(optimizer=adamw,batch_size={size})", curve(2), workers=size)
    write_trained(tmp_path / "other", "diloco(learning_rate=0.01,period=100)", curve(3))
    names = {line.name.partition(",")[0] for line in twinclock.compare(tmp_path).figures["loss_over_time"].data}
    assert names == {"ddp(batch_size=4)", "ddp(batch_size=8)", "diloco", "target"}


def test_the_first_panels_are_exported_as_one_figure_with_one_legend(sweep, monkeypatch, tmp_path):
    asked = {}
    monkeypatch.setattr("harness.compare.reports.export.save", asked.update)
    write_figures(read_runs([sweep])[0], tmp_path)
    figure = asked[tmp_path / "logistic_regression-overview.svg"]
    assert [note.text for note in figure.layout.annotations if note.xref == "paper"] == PANELS
    assert {line.xaxis for line in figure.data} == {"x", "x2", "x3", "x4"}
    legend = [line.name for line in figure.data if line.showlegend]
    assert len(legend) == len({*legend}) and {*NEEDS, "real", "simulated", "untuned baseline"} <= {*legend}


@pytest.mark.parametrize("swept", [{"typed": {"period": 8}}, {"workers": 8}])
def test_the_overview_lists_each_algorithm_once(swept, monkeypatch, tmp_path):
    study = Study(tmp_path)
    study.add("local", 0.5, typed={"period": 2} if "typed" in swept else None)
    study.add("local", 0.4, **swept)
    asked = {}
    monkeypatch.setattr("harness.compare.reports.export.save", asked.update)
    write_figures(read_runs([tmp_path])[0], tmp_path / "figures")
    figure = asked[tmp_path / "figures/logistic_regression-overview.svg"]
    assert [line.name for line in figure.data if line.showlegend] == ["local", "untuned baseline"]
    assert {line.xaxis for line in figure.data} == {"x", "x2", "x3"}


def test_the_bar_of_a_single_run_has_the_interval_of_its_speedup(comparison):
    bars = comparison.figures["speedup_over_workers"].data[0]
    ends = [length + error for length, error in zip(bars.x, bars.error_x.array, strict=True)]
    highs = comparison.to_dataframe()["real_time_to_target_speedup_high"].dropna()
    assert len(highs) > 1
    for high in highs:
        assert pytest.approx(high, rel=1e-3) in ends  # figures keep four digits
