"""The panels that W&B draws from the runs: which there are, which runs they show, and that the runs have their keys."""

import json
import re
from dataclasses import replace

import pytest
from trained_runs import curve, write_baseline, write_trained
from workspace_keys import check_workspace, list_panels, read_offline_runs, select_runs

from harness.commands.workspaces import dashboard, update_runs
from harness.records.colours import colour_algorithm
from harness.records.record import Record
from harness.records.speedup_curves import EFFICIENCY, SPEEDUP
from harness.records.tracking.wandb_baseline import read_info

RATIOS = ["speedup/time_to_target", "speedup/throughput", "stat/efficiency_ratio"]


@pytest.fixture(autouse=True)
def offline(monkeypatch):
    monkeypatch.setenv("WANDB_MODE", "offline")
    monkeypatch.setenv("WANDB_BASE_URL", "http://127.0.0.1:9")  # the discard port: nobody answers
    # Drawing the report's figures would take most of each test's time.
    monkeypatch.setattr("harness.compare.reports.upload.drawn", lambda table: [])


def write_job(
    runs, name, rows=None, baseline=None, group="sweep", config=None, is_earlier=False, algorithm="ddp", **more
):
    """Write a job of a sweep, and its offline run of W&B."""
    tracking = {"project": "project", "entity": None, "mode": "offline", "directory": str(runs)}
    config = (config or {}) | {"tracking": tracking}
    folder = write_trained(runs / "sweep" / name, algorithm, rows or curve(2, rows=10), baseline, config=config, **more)
    record = Record(folder)
    record.amend({"group": group})
    if not is_earlier:
        record.amend({"run_label": read_info(record).label})
    assert not list(update_runs([folder]))
    return folder


def lay_out(runs, *paths):
    """Return the checked workspace of some folders, by default of the sweep."""
    list(dashboard([str(path) for path in paths or [runs / "sweep"]]))
    (file,) = runs.glob("wandb/dashboard-*.json")
    spec = json.loads(file.read_text())["spec"]
    check_workspace(spec, read_offline_runs(runs))
    return spec


def list_sections(spec):
    """Return the settings of each section's panels."""
    sections = spec["section"]["panelBankConfig"]["sections"]
    return [[panel["config"] for panel in section["panels"]] for section in sections]


def test_a_workspace_opens_with_the_ratios_by_algorithm_and_over_the_workers(tmp_path):
    for kind in ("real", "simulated"):
        for seed in (0, 1):
            baseline = write_baseline(tmp_path, "sgd", curve(2, rows=10), kind=kind, seed=seed)
            for workers in (2, 4):
                write_job(tmp_path, f"{kind}{seed}{workers}", baseline=baseline, kind=kind, seed=seed, workers=workers)
    spec = lay_out(tmp_path)
    bars, points, curves, (conclusion,), *_ = list_sections(spec)
    assert [bar["metrics"] for bar in bars] == [[key] for key in RATIOS]
    assert [(plot["xAxis"], plot["yAxis"]) for plot in points] == [
        ("summary:run/num_workers", f"summary:{key}") for key in RATIOS
    ]
    assert [plot["metrics"][0] for plot in curves] == [SPEEDUP, EFFICIENCY, "train/loss", "train/loss"]
    assert "conclusion" in conclusion["value"]
    baselines = [run for run in select_runs(spec, read_offline_runs(tmp_path)) if run.fields["jobType"] == "baseline"]
    assert len(baselines) == 4 and len(curves[-1]["overrideMarks"]) == 6
    assert all(panel["config"].get("metrics") != ["time/run_s"] for panel in list_panels(spec))
    names_by_bar = {}
    for run in read_offline_runs(tmp_path):
        if RATIOS[0] in run.summary:
            names_by_bar.setdefault(run.look_up("config", bars[0]["groupBy"]), set()).add(run.fields["displayName"])
    assert len(names_by_bar) == 4 and "mean" in bars[0]["xAxisTitle"]
    assert names_by_bar["ddp-numa2-w2-sim"] == {"sim-ddp-numa2-w2-s0", "sim-ddp-numa2-w2-s1"}


def test_a_swept_setting_is_an_axis_under_the_name_that_the_server_gives_it(tmp_path):
    for period in (1, 4):
        write_job(tmp_path, f"{period}", config={"algorithm": {"period": period}})
    _, points, *_ = list_sections(lay_out(tmp_path))
    assert {plot["xAxis"] for plot in points} == {"config:algorithm.value.period"}


@pytest.mark.parametrize("second", [{"is_earlier": True}, {"config": {"hardware": {"latency_s": 1.0}}}])
def test_each_run_has_a_bar_if_a_label_is_missing_or_covers_unlike_runs(tmp_path, second):
    write_job(tmp_path, "0")
    write_job(tmp_path, "1", seed=1, **second)
    bars, *_ = list_sections(lay_out(tmp_path))
    assert bars and not any("groupBy" in bar or bar.get("aggregate") for bar in bars)


@pytest.mark.parametrize(
    ("needs", "has_baseline", "keys"),
    [
        (2, False, ["target/time_s", "perf/samples_per_s", "stat/epochs_to_target"]),
        (30, False, ["perf/samples_per_s"]),
        (30, True, ["speedup/time_to_common_value", "speedup/throughput", "stat/efficiency_at_common_value"]),
    ],
)
def test_the_bars_show_what_the_runs_have(tmp_path, needs, has_baseline, keys):
    baseline = write_baseline(tmp_path, "sgd", curve(2, rows=10)) if has_baseline else None
    common = {"speedup__time_to_common_value": 0.1, "stat__efficiency_at_common_value": 0.1} if has_baseline else {}
    write_job(tmp_path, "0", curve(needs, rows=10), baseline, **common)
    bars, *_ = list_sections(lay_out(tmp_path))
    assert [key for bar in bars for key in bar["metrics"]] == keys


def test_the_results_at_a_common_value_follow_those_at_the_target(tmp_path):
    baseline = write_baseline(tmp_path, "sgd", curve(2, rows=10))
    write_job(tmp_path, "0", baseline=baseline)
    write_job(tmp_path, "1", curve(30, rows=10), baseline, workers=4, speedup__time_to_common_value=0.1)
    bars, *_ = list_sections(lay_out(tmp_path))
    assert [bar["metrics"][0] for bar in bars] == [*RATIOS, "speedup/time_to_common_value"]


def test_a_run_that_counts_only_steps_has_a_bar_of_their_time(tmp_path):
    record = Record(write_job(tmp_path, "0", curve(30, rows=10), perf__step_s=0.1))
    record.finish({key: value for key, value in record.summary().items() if "per_s" not in key}, "finished")
    bars, *_ = list_sections(lay_out(tmp_path))
    assert [bar["metrics"] for bar in bars] == [["perf/step_s"]]


def test_a_run_of_an_earlier_version_has_no_baseline_on_wandb_and_no_curves_against_it(tmp_path):
    baseline = write_baseline(tmp_path, "sgd", curve(2, rows=10))
    aside = baseline.rename(tmp_path / "aside")  # so W&B gets the run alone
    write_job(tmp_path, "0", baseline=aside, is_earlier=True)
    aside.rename(baseline)
    bars, curves, *_ = list_sections(lay_out(tmp_path))
    assert [bar["metrics"][0] for bar in bars] == RATIOS
    assert [plot["metrics"] for plot in curves] == [["train/loss"]] * 2


@pytest.mark.parametrize("group", ["sweep", "rate=0.1 <it's> a\\b", "ü" * 200])
def test_later_jobs_of_a_sweep_appear_but_no_other_runs(tmp_path, group):
    group += "2027-01-01_16-39-09-275443"
    write_job(tmp_path, "0", group=group)
    spec = lay_out(tmp_path)
    later = Record(write_job(tmp_path, "1", group=group, seed=1)).manifest()["id"]
    other = Record(write_job(tmp_path, "2", group="other", seed=2)).manifest()["id"]
    runs = read_offline_runs(tmp_path)
    (comparison,) = [run for run in runs if run.fields["jobType"] == "comparison"]
    runs.append(replace(comparison, fields=comparison.fields | {"name": "another comparison"}))
    shown = {run.fields["name"] for run in select_runs(spec, runs)}
    assert later in shown and {run.fields["name"] for run in runs} - shown == {other, "another comparison"}


def test_a_workspace_of_some_jobs_leaves_out_the_rest_of_their_sweep(tmp_path):
    first, _ = (write_job(tmp_path, f"{seed}", seed=seed) for seed in (0, 1))
    shown = select_runs(lay_out(tmp_path, first), read_offline_runs(tmp_path))
    assert sorted(run.fields["jobType"] for run in shown) == ["comparison", "simulated"]


def test_a_workspace_leaves_out_another_sweep_of_the_same_name(tmp_path):
    write_job(tmp_path, "0", group="study")
    other = Record(write_job(tmp_path / "colleague", "0", group="study")).manifest()["id"]
    runs = read_offline_runs(tmp_path / "colleague")
    assert [run.fields["name"] for run in runs] == [other] and not select_runs(lay_out(tmp_path), runs)


def test_colours_follow_the_algorithm_and_rates_have_a_logarithmic_axis(tmp_path):
    ids = []
    for option in ("ddp", "gossip"):
        for rate in (0.1, 0.2):
            name = f"{option}(learning_rate={rate})"
            folder = write_job(tmp_path, name, algorithm=name, config={"algorithm": {"learning_rate": rate}})
            ids.append(Record(folder).manifest()["id"])
    spec = lay_out(tmp_path)
    colours = [spec["section"]["customRunColors"][run_id] for run_id in ids]
    assert colours == [colour_algorithm(option).lower() for option in ("ddp", "ddp", "gossip", "gossip")]
    assert {plot["xAxisLogScale"] for plot in list_sections(spec)[1]} == {True}


def test_the_numbers_that_a_user_logs_in_training_and_in_evaluations_get_panels(tmp_path):
    folder = write_job(tmp_path, "0", [row | {"train/grad_norm": 1.0} for row in curve(2, rows=10)])
    (folder / "logged").mkdir()
    (folder / "logged/1000.json").write_text(json.dumps({"values": {"margin": 0.5, "sample": "some text"}}))
    assert not list(update_runs([folder]))
    _, curves, *_ = list_sections(lay_out(tmp_path))
    assert [plot["metrics"][0] for plot in curves] == ["train/loss", "train/loss", "margin", "train/grad_norm"]


def test_leet_shows_only_the_runs_and_baselines_of_a_sweep_under_short_names(tmp_path):
    baseline = write_baseline(tmp_path, "sgd", curve(2, rows=10))
    write_job(tmp_path, "../earlier")
    for workers in (2, 4):
        write_job(tmp_path, f"{workers}", baseline=baseline, workers=workers)
        lines = list(dashboard([str(tmp_path / "sweep")]))
    (view,) = tmp_path.glob("wandb/view-*")
    assert "wandb leet " in lines[1] and lines[1].endswith(view.name)
    links = sorted(view.glob("run-*"))
    assert json.loads((view / ".wandb-leet.json").read_text()) == {"selected_runs": [link.name for link in links]}
    assert [link.name.split()[1] for link in links] == ["w2", "w4", "baseline"]
    for link in links:
        run_id = re.split(r"run-\d{8}_\d{6}-", link.name)[1]  # this is how leet finds the file
        assert (link / f"run-{run_id}.wandb").is_file()
