"""A caption explains what its figure shows, and nothing else."""

import pytest
from planted_sweeps import Study
from studies import write_study
from trained_runs import curve, write_baseline, write_trained

from harness.compare.plots.catalogue import drawn
from harness.compare.ranking.rows import tables
from harness.compare.reading.runs import read_runs
from harness.compare.reports.export import write_figures


def draw(folder):
    """Return the caption and the figure of each plot, by name."""
    (table,) = tables(read_runs([folder])[0])
    return {plot.name: (plot.reading, figure) for plot, figure in drawn(table)}


def has_error_bars(trace):
    return bool(trace.error_x.array or trace.error_y.array)


@pytest.mark.parametrize(("seeds", "kinds"), [((0,), ("simulated",)), ((0, 1), ("real", "simulated"))])
def test_every_caption_names_the_error_bars_and_bands_that_its_figure_has(tmp_path, seeds, kinds):
    figures = draw(write_study(tmp_path, ("all_reduce", "hogwild"), (2, 4), seeds, kinds, rows=5))
    for name, (caption, figure) in figures.items():
        assert caption.endswith("."), name
        assert ("Error bars" in caption) == any(map(has_error_bars, figure.data)), name
        if len(seeds) == 1:
            assert not any(words in caption for words in ("seed", "Bands", "Dots", "Dashed", "real")), name
    for name in ("loss_over_time", "throughput_speedup"):
        assert ("Bands reach from the lowest to the highest seed" in figures[name][0]) == (len(seeds) > 1)


def test_a_speedup_is_explained_with_its_untuned_baseline_and_the_line_at_1(tmp_path):
    write_trained(tmp_path / "run", "ddp", curve(2), write_baseline(tmp_path, "sgd", curve(2)))
    assert draw(tmp_path)["speedup_over_workers"][0] == (
        "The speedup is the baseline's time to the target divided by the run's. Each bar is a single run. "
        "The black line at 1 is the baseline. The baseline is untuned."
    )


def test_without_a_baseline_no_caption_names_one(tmp_path):
    figures = draw(write_trained(tmp_path / "run", "ddp", curve(2)))
    assert "time to target" in figures["speedup_over_workers"][0]
    assert [name for name, (caption, _) in figures.items() if "baseline" in caption or "speedup" in caption] == []


def test_repetitions_of_one_seed_are_not_called_seeds(tmp_path):
    for epoch_s in (1, 2):
        write_trained(tmp_path / f"{epoch_s}", "ddp", curve(2, epoch_s), kind="real")
    caption, _ = draw(tmp_path)["speedup_over_workers"]
    assert "lowest to the highest run" in caption and "seed" not in caption


@pytest.mark.parametrize(("needs", "meaning", "other"), [(2, "leaves out", "both reach"), (30, "both reach", "leaves")])
def test_a_star_gets_only_the_meaning_that_it_has(tmp_path, needs, meaning, other):
    study = Study(tmp_path)
    study.add("ddp", 0.5, needs)
    study.add("ddp", 0.5, 30, seed=1)
    caption, _ = draw(tmp_path)["speedup_over_workers"]
    assert meaning in caption and other not in caption


def test_the_legend_explains_a_star_also_on_a_logarithmic_axis(tmp_path):
    study = Study(tmp_path)
    study.add("ddp", 0.5, workers=2)
    study.add("ddp", 0.5, 30, workers=4)
    _, figure = draw(tmp_path)["speedup_over_workers"]
    assert (figure.layout.xaxis.type, figure.data[-1].name) == ("log", "* target missed")


@pytest.mark.parametrize(
    ("epochs_s", "expected"),
    [((0.25, 0.5), {"in colour", "factor"}), ((2, 4), {"grey", "factor"}), ((0.5, 0.5), {"a tie"})],
)
def test_the_map_of_winners_explains_only_the_kinds_of_tiles_that_it_has(tmp_path, epochs_s, expected):
    study = Study(tmp_path)
    for workers in (2, 4):
        for seed in (0, 1):
            study.add("a", epochs_s[0], seed=seed, workers=workers)
            study.add("b", epochs_s[1], seed=seed, workers=workers)
    caption, _ = draw(tmp_path)["winners"]
    assert {words for words in ("in colour", "grey", "factor", "a tie", "undecided") if words in caption} == expected


@pytest.mark.parametrize(
    ("summary", "expected", "wrong"),
    [
        ({"target__decided": False, "target__noise_frac": 0.05}, "larger budget", "earlier release"),
        ({"target__earlier_rule": True}, "earlier release", "larger budget"),
    ],
)
def test_only_a_time_of_an_earlier_release_is_called_so(tmp_path, summary, expected, wrong):
    write_trained(tmp_path / "run", "ddp", curve(2), **summary)
    caption, _ = draw(tmp_path)["speedup_over_workers"]
    assert expected in caption and wrong not in caption


def test_the_caption_of_an_overview_names_its_panels_which_are_never_the_map(tmp_path, monkeypatch):
    monkeypatch.setattr("harness.compare.reports.export.save", lambda files: None)
    for workers in (2, 4):
        for name, needs in (("a", 2), ("b", 4)):
            write_trained(tmp_path / "runs" / f"{name}{workers}", name, curve(needs, rows=10), workers=workers)
    write_figures(read_runs([tmp_path / "runs"])[0], tmp_path)
    overview, others = (tmp_path / "captions.txt").read_text().split("\n\n", 1)
    assert "-speedup_over_workers" in overview and "-winners" not in overview and "-winners" in others
