"""The tidy tables, the table for a paper, and figures that can be printed."""

import colorsys
import csv
import shutil
import subprocess

import numpy as np
import pandas as pd
import pytest
from markdown_it import MarkdownIt
from trained_runs import curve, write_trained

import twinclock
from harness.commands.compare import compare, parser
from harness.records.record import Record

CLASSES = {"none": "Uncompressed", "top_k": "TopK", "sign": "Sign"}
TYPED = r"=a_b&c%d#e$f{g}~h^i\j<k>|l*m*[n](o)`p`--αé中"


@pytest.fixture(scope="module")
def compressors(tmp_path_factory):
    folder = tmp_path_factory.mktemp("compressors")
    for number, (option, class_name) in enumerate(CLASSES.items(), start=1):
        for seed in (0, 1, 2):
            rows = curve(number + seed / 2, rows=20)
            rows = [row | {"progress/sent_bytes": 1000 * row["progress/sample"] // number} for row in rows]
            config = {"algorithm": {"compression": {"_target_": f"parts.{class_name}"}}}
            run = write_trained(
                folder / f"{option}{seed}", f"ddp(compression={option})", rows, config=config, seed=seed
            )
            Record(run).amend({"group": "sweep", "varied": {"algorithm/compression": option, "seed": seed}})
    return folder


@pytest.fixture(scope="module")
def comparison(compressors):
    return twinclock.compare(compressors, metrics=["eval/accuracy"])


def test_the_tables_have_a_row_for_each_run_and_evaluation_and_a_column_for_the_option(comparison):
    assert len(comparison.runs) == 9 and len(comparison.evaluations) == 9 * 21
    assert set(comparison.evaluations["algorithm.compression"]) == set(CLASSES)
    last = comparison.evaluations.groupby("run")["eval/accuracy"].last()
    assert last.to_dict() == comparison.runs.set_index("run")["eval/accuracy"].to_dict()


def test_means_and_deviations_are_those_of_pandas_over_the_table_of_runs(comparison):
    expected = comparison.runs.groupby("algorithm.compression")["eval/accuracy"].agg(["mean", "std"])
    table = comparison.to_dataframe().set_index("algorithm.compression").loc[expected.index]
    assert table[["simulated_eval/accuracy", "simulated_eval/accuracy_std"]].to_numpy() == pytest.approx(expected)
    mean, deviation = expected.loc["sign"]
    assert f"| 1.17 MB | {mean:.4g} ± {deviation:.2g} |" in comparison.to_markdown()


def test_the_command_writes_the_same_tables(compressors, comparison, tmp_path):
    compare(parser().parse_args([str(compressors), "--metric", "eval/accuracy", "--tables", str(tmp_path / "new")]))
    for name in ("runs", "evaluations"):
        written = pd.read_csv(tmp_path / f"new/{name}.csv", dtype={"run": str})
        columns = ["run", "algorithm.compression", "seed", "eval/accuracy"]
        pd.testing.assert_frame_equal(written[columns], getattr(comparison, name)[columns], check_dtype=False)
    assert (tmp_path / "new/table.tex").read_text() == comparison.to_latex()
    assert (tmp_path / "new/table.md").read_text() == comparison.to_markdown()


def test_a_seed_that_missed_the_target_is_counted_and_not_averaged(tmp_path):
    for seed, needs in enumerate((2, 4, 40)):
        write_trained(tmp_path / f"a{seed}", "a", curve(needs), seed=seed)
        write_trained(tmp_path / f"b{seed}", "b", curve(40), seed=seed)
    text = twinclock.compare(tmp_path).to_markdown()
    assert "| a (a) | 2 of 3 | 2.83 " in text and r"| b (b) | 3 | \> 10 |" in text
    assert "(a) 1 of 3 runs missed the target" in text


def write_typed(folder):
    for number, name in enumerate((TYPED, "plain")):
        write_trained(folder / f"{number}", "ddp", curve(2 + number), config={"algorithm": {"note": name}})
    return twinclock.compare(folder)


def test_what_a_user_typed_stays_text_in_markdown_and_csv(tmp_path):
    tokens = MarkdownIt().enable("table").parse(write_typed(tmp_path).to_markdown())
    texts = [child.content for token in tokens for child in token.children or ()]
    assert f"ddp(note={TYPED})" in texts
    compare(parser().parse_args([str(tmp_path), "--tables", str(tmp_path / "tables")]))
    assert (
        next(csv.DictReader((tmp_path / "tables/runs.csv").read_text().splitlines()))["algorithm.note"] == f"'{TYPED}"
    )


def test_what_a_user_typed_is_escaped_in_latex(tmp_path):
    assert r"=a\_b\&c\%d\#e\$f\{g\}\textasciitilde{}h" in write_typed(tmp_path).to_latex()


@pytest.mark.skipif(not shutil.which("pdflatex"), reason="needs pdflatex")
def test_the_latex_compiles_without_a_package(tmp_path):
    body = write_typed(tmp_path).to_latex()
    (tmp_path / "paper.tex").write_text(f"\\documentclass{{article}}\\begin{{document}}\n{body}\\end{{document}}\n")
    done = subprocess.run(["pdflatex", "-halt-on-error", "paper.tex"], cwd=tmp_path, capture_output=True, check=False)
    assert done.returncode == 0, done.stdout.decode(errors="replace")


def test_a_metric_is_drawn_over_time_epochs_updates_and_bytes_and_at_its_end(comparison):
    figures = comparison.figures
    assert {f"eval_accuracy_over_{axis}" for axis in ("time", "epochs", "updates", "bytes")} <= figures.keys()
    figure = figures["eval_accuracy_over_bytes"]
    ends = {line.name: line.x[-1] for line in figure.data if line.showlegend and line.x != (None,)}
    assert ends == pytest.approx(
        {f"ddp(compression={name})": 10 / (1 + place) for place, name in enumerate(CLASSES)}, 1e-4
    )
    assert figure.layout.xaxis.title.text == "sent by all workers (MB)"
    expected = comparison.to_dataframe()["simulated_eval/accuracy"]
    assert figures["final_eval_accuracy_over_workers"].data[0].x == pytest.approx(expected.tolist())


def test_federated_runs_are_drawn_over_rounds(tmp_path):
    write_trained(tmp_path / "run", "federated", curve(2), config={"algorithm": {"num_clients": 10}})
    figures = twinclock.compare(tmp_path, metrics=["eval/accuracy"]).figures
    assert figures["eval_accuracy_over_rounds"].layout.xaxis.title.text == "rounds"


def test_variants_differ_in_shade_and_shape_are_solid_without_real_runs_and_are_drawn_whole(comparison):
    figure = comparison.figures["loss_over_time"]
    lines = [line for line in figure.data if line.showlegend and line.x != (None,)]
    lightness = sorted(colorsys.rgb_to_hls(*bytes.fromhex(line.line.color[1:]))[1] for line in lines)  # of 255
    assert len({line.marker.symbol for line in lines}) == 3 and min(np.diff(lightness)) > 30
    assert {line.line.dash for line in lines} == {"solid"}
    low, high = 10 ** np.array(figure.layout.yaxis.range)
    assert figure.layout.xaxis.range is None and all(low < min(line.y) and max(line.y) < high for line in lines)


def test_only_a_noisy_curve_is_smoothed_and_its_values_stay_visible(tmp_path):
    rows = curve(2, rows=200)
    noise = np.random.default_rng(0).lognormal(0, 0.2, len(rows))
    write_trained(tmp_path / "calm", "calm", rows)
    noisy = [row | {"train/loss": row["train/loss"] * factor} for row, factor in zip(rows, noise, strict=True)]
    write_trained(tmp_path / "noisy", "noisy", noisy)
    lines = {line.name: np.array(line.y) for line in twinclock.compare(tmp_path).figures["loss_over_epochs"].data}
    true = np.array([row["train/loss"] for row in rows])
    assert lines["calm"] == pytest.approx(true, rel=1e-4) and lines[""] == pytest.approx(true * noise, rel=1e-4)
    assert np.std(np.log(lines["noisy"] / true)) < 0.1 and "before smoothing" in lines
