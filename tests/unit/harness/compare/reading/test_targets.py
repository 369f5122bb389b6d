"""Targets on any metric, targets that are chosen afterwards, and crossings that are known only roughly."""

import json
import re
from pathlib import Path

import pytest
import yaml
from run_folders import write_run
from trained_runs import curve, files, write_baseline, write_sweep, write_trained

import twinclock
from harness.commands.compare import compare, parser
from harness.compare.plots.captions import get_doubts
from harness.compare.plots.catalogue import drawn
from harness.compare.ranking.rows import tables
from harness.compare.reading.runs import read_runs
from harness.errors import UserError
from harness.records.record import PROBES, Record
from harness.settings.folders import CONF
from harness.target import Target

FIRST_SETTINGS = {"budget": "epochs", "target": "loss"}
ACCURATE = Target(0.5, "eval/accuracy", 0.9)


def test_titles_ranks_and_figures_follow_the_metric_of_the_target(tmp_path):
    for name, needs in (("far", 9), ("near", 2)):
        write_trained(tmp_path / name, name, curve(needs), target=ACCURATE)
    comparison = twinclock.compare(tmp_path)
    text, figure = repr(comparison), comparison.figures["loss_over_time"]
    assert "time until eval/accuracy >= 0.9" in text and "loss" not in text
    assert "near on sim_numa2 with 2 workers came closest, with eval/accuracy 0.833" in text
    assert figure.layout.yaxis.title.text == "eval/accuracy"
    assert {line.name: line.y[-1] for line in figure.data} == {"near": 0.83333, "far": 0.52632, "target": 0.9}


def test_runs_are_grouped_into_tables_by_the_effective_target(tmp_path):
    for number, target in enumerate((Target(0.5), Target(0.1, value=0.5), Target(0.5, "eval/loss"), ACCURATE)):
        write_trained(tmp_path / f"{number}", "ddp", curve(2), target=target)
    found = {table.problem.removeprefix("logistic_regression"): table for table in tables(read_runs([tmp_path])[0])}
    assert list(found) == ["(loss=0.5)", "(target=eval/loss<=0.5)", "(target=eval/accuracy>=0.9)"]
    assert [len(line.cell.runs) for line in found["(loss=0.5)"].lines] == [2]


@pytest.mark.parametrize("target", ["eval/accuracy>=0.6", " eval/accuracy = 0.6", "train/loss<0.4", "0.4", 0.4])
def test_an_overridden_target_applies_to_runs_and_baselines(tmp_path, target):
    sweep = write_sweep(tmp_path, {0.1: [2], 0.2: [4]})
    before = files(tmp_path)
    table = twinclock.compare(sweep, target=target).to_dataframe()
    assert list(table["simulated_time_s"]) == pytest.approx([3, 3])  # 6 epochs
    assert list(table["simulated_statistical_efficiency"]) == pytest.approx([0.5, 0.5])  # the baseline needs 3
    assert files(tmp_path) == before


def test_an_overridden_target_joins_runs_of_different_targets_and_skips_those_without_its_metric(tmp_path, capsys):
    write_trained(tmp_path / "runs/a", "a", curve(2))
    write_trained(tmp_path / "runs/b", "b", curve(4), target=ACCURATE)
    write_run(tmp_path / "runs/bare")
    arguments = [f"{tmp_path}/runs", "--target", "eval/accuracy>=0.6", "--json", f"{tmp_path}/table.json"]
    assert compare(parser().parse_args(arguments)) == 0
    rows = json.loads((tmp_path / "table.json").read_text())
    assert [(row["target"], row["simulated_rank"]) for row in rows] == [("eval/accuracy >= 0.6", i) for i in (1, 2)]
    assert "bare: has no curve of eval/accuracy" in capsys.readouterr().out


@pytest.mark.parametrize(
    ("target", "fix"),
    [
        ("eval/acuracy>=0.9", "use eval/accuracy"),
        *((each, "such as 0.5") for each in ("eval/accuracy", "nan", ">=1", "")),
    ],
)
def test_an_invalid_target_is_refused_with_a_fix(tmp_path, target, fix):
    with pytest.raises(UserError, match=f"target={target}.*{fix}"):
        twinclock.compare(write_trained(tmp_path / "run", "ddp", curve(2)), target=target)


def test_probes_locate_an_overridden_target(tmp_path):
    run = write_trained(tmp_path / "run", "ddp", curve(2, rows=2))
    rough = twinclock.compare(run, target=0.4).to_dataframe().iloc[0]
    Record(run).rewrite(curve(2)[1:40], PROBES)
    exact = twinclock.compare(run, target=0.4).to_dataframe().iloc[0]
    assert rough["simulated_time_is_rough"] and rough["simulated_time_s"] > 4
    assert not exact["simulated_time_is_rough"] and exact["simulated_time_s"] == pytest.approx(3)


def test_the_target_crossing_of_a_stored_run_is_marked_rough_in_every_output():
    old = Path(__file__).parents[4] / "compatibility/runs_of_version_0.1"
    comparison = twinclock.compare(old)
    assert re.search("505 +ms .*rough", repr(comparison))
    assert all("in about 505 ms" in text for text in (repr(comparison), comparison.to_html()))
    row = comparison.to_dataframe().iloc[0]
    assert row["real_time_is_rough"] and row["real_time_uncertainty_frac"] == pytest.approx(0.8 / 3.45, rel=0.05)
    (table,) = tables(read_runs([old])[0])
    assert get_doubts(next(drawn(table))[1])[0].startswith("Rough")


def test_a_rough_baseline_crossing_marks_the_speedup_as_rough(tmp_path):
    run = write_trained(tmp_path / "run", "ddp", curve(4), write_baseline(tmp_path, "sgd", curve(2, rows=2)))
    row = twinclock.compare(run).to_dataframe().iloc[0]
    assert row["simulated_speedup_is_rough"] and not row["simulated_time_is_rough"]
    assert "rough: the time to the target of the baseline" in repr(twinclock.compare(run))


def test_settings_that_old_runs_lack_count_as_their_defaults(tmp_path):
    usual = yaml.safe_load((CONF / "config.yaml").read_text())
    write_run(tmp_path / "old")
    for kind in ("real", "simulated"):
        record = Record(write_run(tmp_path / kind, kind))
        config = record.manifest()["config"]
        sections = {group: usual[group] | {key: config[group][key]} for group, key in FIRST_SETTINGS.items()}
        del sections["budget"]["observations"]  # the first release had it, but `write_run` leaves it out
        record.amend({"config": config | sections})
    ((row,),) = (table.rows for table in tables(read_runs([tmp_path])[0]))
    assert row.name == "hogwild" and [len(line.cell.runs) for line in row.lines] == [2, 1]
