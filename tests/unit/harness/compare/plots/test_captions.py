"""A caption says in one sentence what its figure shows, and the legend explains the marks that it has."""

import pytest
from planted_sweeps import Study
from studies import write_study
from trained_runs import curve, write_baseline, write_trained

from harness.compare.plots.captions import get_doubts
from harness.compare.plots.catalogue import drawn
from harness.compare.ranking.rows import tables
from harness.compare.reading.runs import read_runs
from harness.compare.reports.export import write_figures


def draw(folder):
    """Return the caption and the figure of each plot, by name."""
    (table,) = tables(read_runs([folder])[0])
    return {plot.name: (plot.reading, figure) for plot, figure in drawn(table)}


def read_legend(figure):
    return [trace.name for trace in figure.data if trace.showlegend]


def has_error_bars(trace):
    return bool(trace.error_x.array or trace.error_y.array)


@pytest.mark.parametrize(("seeds", "kinds"), [((0,), ("simulated",)), ((0, 1), ("real", "simulated"))])
def test_every_caption_is_one_sentence_and_the_legend_explains_error_bars_and_bands(tmp_path, seeds, kinds):
    figures = draw(write_study(tmp_path, ("all_reduce", "hogwild"), (2, 4), seeds, kinds, rows=5))
    for name, (caption, figure) in figures.items():
        assert caption.startswith("Each ") and caption.endswith(".") and ". " not in caption, name
        legend = " ".join(read_legend(figure))
        assert ("error bars" in legend) == any(map(has_error_bars, figure.data)), name
        if len(seeds) == 1:
            assert not any(words in caption + legend for words in ("seed", "bands", "dot", "real")), name
    assert {"equal speedup", "numbers: workers"} <= set(read_legend(figures["efficiency_plane"][1]))
    for name in ("loss_over_time", "throughput_speedup"):
        assert ("bands: range of seeds" in read_legend(figures[name][1])) == (len(seeds) > 1)


def test_a_speedup_is_defined_by_its_caption_and_its_legend_calls_the_baseline_untuned(tmp_path):
    write_trained(tmp_path / "run", "ddp", curve(2), write_baseline(tmp_path, "sgd", curve(2)))
    caption, figure = draw(tmp_path)["speedup_over_workers"]
    assert caption == "Each bar shows the baseline's time to the target divided by the run's, for a single run."
    assert "untuned baseline" in read_legend(figure)


def test_without_a_baseline_no_caption_names_one(tmp_path):
    figures = draw(write_trained(tmp_path / "run", "ddp", curve(2)))
    assert "time to target" in figures["speedup_over_workers"][0]
    assert [name for name, (caption, _) in figures.items() if "baseline" in caption or "speedup" in caption] == []


def test_repetitions_of_one_seed_are_not_called_seeds(tmp_path):
    for epoch_s in (1, 2):
        write_trained(tmp_path / f"{epoch_s}", "ddp", curve(2, epoch_s), kind="real")
    caption, figure = draw(tmp_path)["speedup_over_workers"]
    assert "mean over runs" in caption and "error bars: range of runs" in read_legend(figure)


@pytest.mark.parametrize(("needs", "meaning"), [(2, "* without runs that missed"), (30, "* at the best common value")])
def test_a_star_gets_only_the_meaning_that_it_has(tmp_path, needs, meaning):
    study = Study(tmp_path)
    study.add("ddp", 0.5, needs)
    study.add("ddp", 0.5, 30, seed=1)
    _, figure = draw(tmp_path)["speedup_over_workers"]
    assert [name for name in read_legend(figure) if "*" in name] == [meaning]


def test_the_legend_explains_a_star_also_on_a_logarithmic_axis(tmp_path):
    study = Study(tmp_path)
    study.add("ddp", 0.5, workers=2)
    study.add("ddp", 0.5, 30, workers=4)
    _, figure = draw(tmp_path)["speedup_over_workers"]
    assert (figure.layout.xaxis.type, figure.data[-1].name) == ("log", "* at the best common value")


def test_the_map_of_winners_says_that_the_untuned_baseline_competes(tmp_path):
    study = Study(tmp_path)
    for workers in (2, 4):
        study.add("a", 0.25, workers=workers)
        study.add("b", 0.5, workers=workers)
    assert "the fastest of the methods and the untuned baseline" in draw(tmp_path)["winners"][0]


@pytest.mark.parametrize(
    ("summary", "expected", "wrong"),
    [
        ({"target__decided": False, "target__noise_frac": 0.05}, "larger budget", "earlier release"),
        ({"target__earlier_rule": True}, "earlier release", "larger budget"),
    ],
)
def test_only_a_time_of_an_earlier_release_is_called_so(tmp_path, monkeypatch, summary, expected, wrong):
    write_trained(tmp_path / "run", "ddp", curve(2), **summary)
    doubts = " ".join(get_doubts(draw(tmp_path)["speedup_over_workers"][1]))
    assert expected in doubts and wrong not in doubts
    monkeypatch.setattr("harness.compare.reports.export.save", lambda files: None)
    write_figures(read_runs([tmp_path / "run"])[0], tmp_path / "paper")
    assert expected in (tmp_path / "paper/captions.txt").read_text()  # a paper has the figure without the table


def test_the_caption_of_an_overview_names_its_panels_which_are_never_the_map(tmp_path, monkeypatch):
    monkeypatch.setattr("harness.compare.reports.export.save", lambda files: None)
    for workers in (2, 4):
        for name, needs in (("a", 2), ("b", 4)):
            write_trained(tmp_path / "runs" / f"{name}{workers}", name, curve(needs, rows=10), workers=workers)
    write_figures(read_runs([tmp_path / "runs"])[0], tmp_path)
    overview, others = (tmp_path / "captions.txt").read_text().split("\n\n", 1)
    assert "-speedup_over_workers" in overview and "-winners" not in overview and "-winners" in others
