"""A table for a paper stands alone: it has the terminal's numbers, its baseline and its caveats, and it fits a page."""

import re
import shutil
import subprocess
from itertools import product

import pytest
from planted_sweeps import Study
from run_folders import write_run
from trained_runs import curve, write_baseline, write_trained

import twinclock


def read_rows(comparison):
    """Return the cells of each row of the Markdown table, without escapes."""
    lines = [line for line in comparison.to_markdown().replace("\\", "").splitlines() if line.startswith("| ")]
    return [line[2:-2].split(" | ") for line in lines[1:]]


def list_methods(study):
    return [row[0] for row in read_rows(study.compare())]


@pytest.fixture
def study(tmp_path):
    return Study(tmp_path)


def test_a_row_has_the_geometric_means_and_the_interval_of_the_terminal(study):
    for seed, (epoch_s, needs) in enumerate([(0.25, 2), (0.5, 4), (0.125, 8)]):
        study.add("ddp", epoch_s, needs, seed)
    comparison = study.compare()
    ((_, count, time, speedup, throughput, efficiency),) = read_rows(comparison)
    low, high = re.search(r" 1 virtual s +(\S+) - (\S+) +2.00 = 4.00 x 0.50", repr(comparison)).groups()
    assert (count, time) == ("3", f"1 [{low}, {high}]")
    assert [speedup.split()[0], throughput, efficiency.split()[0]] == ["2.00", "4.00", "0.50"]
    assert "geometric means" in comparison.to_latex() and r"95\% intervals over the seeds" in comparison.to_latex()


@pytest.mark.parametrize(("is_tuned", "words"), [(False, "It is not tuned"), (True, "batch size are tuned")])
def test_the_caption_names_the_baseline_with_its_time_and_its_tuning(study, is_tuned, words):
    study.add("ddp", 0.5, speedup__baseline_tuned=is_tuned)
    caption = study.compare().to_markdown().splitlines()[0]
    assert "baseline, sgd(learning_rate=0.1) on sim_numa2, which took 2 virtual s" in caption and words in caption


def test_the_interval_of_a_single_run_is_not_called_one_over_seeds(study):
    study.add("ddp", 0.5, target__noise_frac=0.1)
    comparison = study.compare()
    assert "[" in read_rows(comparison)[0][3]
    assert "noise of its curve" in comparison.to_markdown() and "95%" not in comparison.to_markdown()


def test_a_diverged_seed_is_named_and_a_mean_without_it_has_its_own_n(tmp_path):
    for seed in range(3):
        write_trained(tmp_path / str(seed), "ddp", curve(2), seed=seed, eval__loss=1.0 if seed else None)
    write_trained(tmp_path / "3", "ddp", curve(40), seed=3, run__status="diverged")
    comparison = twinclock.compare(tmp_path, metrics=["eval/loss"])
    assert read_rows(comparison) == [["ddp", "3 of 4", "2 [2, 2]", "1 ± 0 (n = 2)"]]
    assert "1 of 4 runs diverged" in comparison.to_latex()


def test_a_row_without_a_target_tells_of_a_diverged_seed_that_still_has_a_time(tmp_path):
    for seed in range(3):
        write_run(tmp_path / str(seed), seed=seed, perf__time_per_epoch_s=1.0, eval__loss=0.5)
    write_run(tmp_path / "3", seed=3, perf__time_per_epoch_s=1.0, run__status="diverged")
    (row,) = read_rows(twinclock.compare(tmp_path, metrics=["eval/loss"]))
    assert row == ["hogwild", "4 (1 blew up)", "1 [1, 1]", "0.5 ± 0 (n = 3)"]


def test_a_speedup_of_fewer_seeds_than_the_time_has_its_own_n(tmp_path):
    for seed, needs in enumerate((2, 2, 40)):
        baseline = write_baseline(tmp_path, "sgd", curve(needs), seed=seed)
        write_trained(tmp_path / str(seed), "ddp", curve(2, 0.5), baseline, seed=seed)
    ((_, count, time, *speedups),) = read_rows(twinclock.compare(tmp_path))
    assert count == "3" and "n =" not in time and [text[-7:] for text in speedups] == ["(n = 2)"] * 3


@pytest.mark.parametrize(
    ("summary", "words"),
    [
        ({"perf__disturbed_frac": 0.9}, "shared the cores of a run"),
        ({"speedup__baseline_disturbed_frac": 0.9}, "shared the cores of the baseline"),
        ({"target__earlier_rule": True}, "an earlier version recorded"),
        ({"target__decided": False, "target__noise_frac": 0.05}, "a longer run may move the time"),
        ({"target__uncertainty_frac": 0.9}, "evaluations that are far apart"),
        ({"speedup__baseline_limit": "too long"}, "The baseline ran only briefly"),
        ({"rows": curve(2, 0.1)}, "Doubt: 10x throughput is more than 2 workers can give, perhaps"),
        ({"rows": curve(40)}, "The speedup is taken at train/loss = 0.8"),
        ({"timed_as__note": "times are those of gpt"}, "Times are those of gpt."),
        ({"predicted__error_basis": "none is known"}, "The error of predicted steps is unknown."),
    ],
)
def test_a_caveat_of_the_terminal_is_a_sentence_without_a_command(tmp_path, summary, words):
    summary = dict(summary)
    baseline = write_baseline(tmp_path, "sgd", curve(2), kind="real")
    write_trained(tmp_path / "run", "ddp", summary.pop("rows", curve(2)), baseline, kind="real", **summary)
    comparison = twinclock.compare(tmp_path)
    assert words in comparison.to_markdown() and "baseline=" not in comparison.to_markdown()
    assert not re.search(r"[!?^*]", " ".join(read_rows(comparison)[0]))


@pytest.mark.parametrize(
    ("first_s", "second_s", "methods", "words"),
    [
        ((0.25, 0.25), (0.5, 0.5), ["**a**", "b"], "faster than all others"),
        ((0.25, 0.25), (0.2501, 0.2502), ["**a** (a)", "**b** (a)"], "(a) A tie"),
        ((0.25, 0.25), (0.3, 0.5), ["*a*", "*b*"], "Italics mark an undecided contest"),
        ((2.0, 2.0), (4.0, 4.0), ["a (a)", "b (a)"], "(a) The sequential baseline is faster."),
    ],
)
def test_only_a_win_or_a_tie_is_bold_and_the_baseline_competes(study, first_s, second_s, methods, words):
    for seed in (0, 1):
        study.add("a", first_s[seed], seed=seed)
        study.add("b", second_s[seed], seed=seed)
    assert list_methods(study) == methods and words in study.compare().to_markdown()


@pytest.mark.skipif(not shutil.which("pdflatex"), reason="needs pdflatex")
def test_a_grid_over_two_conditions_fits_the_page_of_an_article(study, tmp_path):
    methods = [("parameter_server", {}), ("local_sgd", {"period": 4}), ("local_sgd", {"period": 16})]
    for (name, typed), workers, bandwidth, seed in product(methods, (2, 16), (1e8, 1.25e9), range(3)):
        needs = 40 if (seed, workers, name) == (2, 16, "parameter_server") else 2.1 + seed
        rows = [row | {"progress/sent_bytes": 1234 * row["progress/sample"]} for row in curve(needs, 0.123, rows=20)]
        study.add(name, 0, seed=seed, workers=workers, typed=typed, rows=rows, bandwidth=bandwidth)
    body = study.compare(metrics=["eval/accuracy"]).to_latex()
    (tmp_path / "paper.tex").write_text(f"\\documentclass{{article}}\\begin{{document}}\n{body}\\end{{document}}\n")
    done = subprocess.run(["pdflatex", "-halt-on-error", "paper.tex"], cwd=tmp_path, capture_output=True, check=True)
    assert not re.search(rb"Overfull|too large", done.stdout), done.stdout.decode(errors="replace")
