"""The dashboard where W&B is offline: its file, its panels, what is refused, and the end of a sweep."""

import base64
import json
import sys

import pytest
from commands import module
from patience import PATIENCE_S
from run_folders import write_run, write_twins
from trained_runs import curve, write_baseline, write_sweep, write_trained
from wandb_files import read_offline

from harness.commands.sweeps.ending import conclude
from harness.commands.workspaces import dashboard, end_with_workspace
from harness.compare.plots.catalogue import drawn
from harness.compare.ranking.rows import tables
from harness.compare.reading.runs import read_runs
from harness.compare.reports.records import records
from harness.compare.text.answer import headlines
from harness.errors import UserError
from harness.records.record import Record
from harness.records.tracking import WandB, wandb_log
from harness.settings.build import instantiate
from harness.target import Target
from harness.terminal.commands import typed


@pytest.fixture(autouse=True)
def offline(monkeypatch):
    monkeypatch.setenv("WANDB_MODE", "offline")
    monkeypatch.setenv("WANDB_BASE_URL", "http://127.0.0.1:9")  # the discard port: nobody answers


def saved(folder):
    """Return the run set and the sections of the only workspace in a `runs_dir`."""
    (file,) = folder.glob("wandb/dashboard-*.json")
    section = json.loads(file.read_text())["spec"]["section"]
    (run_set,) = section["runSets"]
    return run_set, section["panelBankConfig"]["sections"]


def plotted(section):
    """Return the x-axis and the y-axis of each panel."""
    configs = [panel["config"] for panel in section["panels"]]
    return [(each.get("xAxis"), each.get("yAxis") or each["metrics"][0]) for each in configs]


def tracked(folder, **changes):
    return {"tracking": {"project": "project", "entity": None, "mode": "offline", "directory": str(folder)} | changes}


def test_an_offline_dashboard_is_a_file_that_pairs_the_twins(tmp_path):
    real, simulated = write_twins(tmp_path / "runs")
    said = "\n".join(dashboard([str(tmp_path / "runs")]))
    (file,) = tmp_path.glob("runs/wandb/dashboard-*.json")
    assert file.name in said and f"WANDB_MODE=online {typed('dashboard')} {tmp_path / 'runs'}" in said
    run_set, _ = saved(tmp_path / "runs")
    assert real["id"] in base64.b64decode(run_set["baselineRunId"]).decode()
    (those,) = run_set["filters"]["filters"]
    assert those["value"][1:] == [real["id"], simulated["id"]]


@pytest.mark.parametrize("setting", ["project", "entity", "directory", "name", "notes", "tags", "group", "id"])
@pytest.mark.parametrize("value", [2026, 0, 0.5, True])
def test_a_stored_number_means_the_text_with_which_the_run_was_tracked(setting, value, monkeypatch):
    monkeypatch.delenv("WANDB_DIR", raising=False)
    config = tracked("runs", **{setting: ["paper", value] if setting == "tags" else value})
    settings = instantiate(WandB, config["tracking"], "tracking")
    assert WandB.read_recorded(config) == settings
    assert WandB.of_run(config) == WandB.of_run({"tracking": vars(settings)})


def test_stored_runs_with_numbers_as_tags_and_names_get_their_dashboard(tmp_path):
    config = tracked(tmp_path, tags=["paper", 2026], project=7, group=1.5, name=3, notes=True)
    for workers in (1, 2):
        write_run(tmp_path / str(workers), workers=workers, config=config)
    assert "workspace of 2 runs" in "\n".join(dashboard([str(tmp_path)]))


def test_a_dashboard_shows_the_curves_of_all_runs_and_compares_those_that_finished(tmp_path):
    for workers in range(1, 13):
        status = "failed" if workers == 12 else "finished"
        more = {"workers": workers, "config": tracked(tmp_path), "run__status": status}
        write_trained(tmp_path / str(workers), "hogwild", curve(2, rows=4), **more)
    list(dashboard([str(tmp_path)]))
    run_set, sections = saved(tmp_path)
    comparison, *shown = run_set["filters"]["filters"][-1]["value"]
    assert len(shown) == 12 and not run_set["grouping"]
    assert read_offline(tmp_path, comparison).config["runs"] == shown[:11]
    (of_runs,) = [each for each in sections if each["name"] == "Curves"]
    assert plotted(of_runs) == [("time/run_s", "train/loss"), ("progress/epoch", "train/loss")]
    assert all(panel["config"]["limit"] >= 12 for panel in of_runs["panels"])


def test_a_dashboard_of_failed_runs_has_no_comparison(tmp_path):
    write_trained(tmp_path / "one", "hogwild", curve(2, rows=4), config=tracked(tmp_path), run__status="failed")
    list(dashboard([str(tmp_path)]))
    assert "Curves" in [section["name"] for section in saved(tmp_path)[1]] and not [
        *tmp_path.glob("wandb/offline-run-*")
    ]


def test_the_conclusion_the_figures_and_the_table_of_the_report_follow_the_curves(tmp_path):
    sweep = write_sweep(tmp_path, {0.1: [2, 3], 0.2: [1, 2]}, tracked(tmp_path))
    said = [*end_with_workspace(sweep)]
    assert [line.split()[0] for line in said] == ["to"]
    runs, _ = read_runs([sweep])
    (table,) = tables(runs)
    run_set, sections = saved(tmp_path)
    logged = read_offline(tmp_path, run_set["filters"]["filters"][-1]["value"][0])
    sections = sections[[section["name"] for section in sections].index("Curves") + 1 :]
    (conclusion,), first, (of_table,) = (each["panels"] for each in sections[:3])
    assert next(iter(headlines(table)))[1].replace("\n", "  \n") in conclusion["config"]["value"].replace("\\", "")
    panels = [panel for each in sections for panel in each["panels"]]
    keys = [key for panel in panels for key in panel["config"].get("mediaKeys", ())]
    figures = [figure for _, figure in drawn(table)]
    assert len(first) == min(4, len(figures)) > 1 and all(each["isOpen"] for each in sections[:3])
    for key, figure in zip(keys, figures, strict=True):
        assert logged.read_file(logged.rows[0][key])["layout"] == json.loads(figure.to_json())["layout"]
    assert '"table"' in json.dumps(of_table)
    stored = logged.read_file(logged.summary["table"])
    rows = [dict(zip(stored["columns"], row, strict=True)) for row in stored["data"]]
    assert [{key: row[key] for key in row if row[key] is not None} for row in rows] == records(runs)
    list(dashboard([str(sweep)]))
    assert len([*tmp_path.glob("wandb/offline-run-*")]) == 1, "the same comparison is written once"


def test_without_a_target_the_workspace_opens_with_the_speedups_of_the_table(tmp_path):
    baseline = write_baseline(tmp_path, "sgd", curve(2, 4.0, rows=40), target=Target(None))
    for name, epoch_s, needs in (("ddp", 1.0, 2.5), ("diloco", 0.5, 7.5)):
        rows = curve(needs, epoch_s, rows=40)
        own_speedup = {"speedup__time_to_common_value": 6.1}
        write_trained(tmp_path / "sweep" / name, name, rows, baseline, Target(None), tracked(tmp_path), **own_speedup)
    list(dashboard([str(tmp_path / "sweep")]))
    run_set, sections = saved(tmp_path)
    assert [section["name"].partition(":")[0] for section in sections[:3]] == ["Conclusion", "Results", "Table"]
    logged = read_offline(tmp_path, run_set["filters"]["filters"][-1]["value"][0])
    (key,) = sections[1]["panels"][0]["config"]["mediaKeys"]
    speedups = [row["simulated_time_to_target_speedup"] for row in records(read_runs([tmp_path / "sweep"])[0])]
    assert logged.read_file(logged.rows[0][key])["data"][0]["x"] == pytest.approx(speedups)
    assert "common_value" not in json.dumps([run_set, sections])


@pytest.mark.parametrize("group", ["rate=0.1+more", "a" * 200])
def test_any_name_of_a_sweep_gives_a_workspace(tmp_path, group):
    Record(write_run(tmp_path / "one", config=tracked(tmp_path))).amend({"group": group})
    list(dashboard([str(tmp_path)]))
    (file,) = tmp_path.glob("wandb/dashboard-*.json")
    name = json.loads(file.read_text())["displayName"]
    assert name.startswith(group[:4]) and name.endswith("hogwild") and len(name) <= 128


def test_runs_that_are_not_on_wandb_are_refused(tmp_path):
    write_run(tmp_path / "runs/untracked")
    write_run(tmp_path / "runs/disabled", config=tracked(tmp_path, mode="disabled"))
    with pytest.raises(UserError, match="tracking=wandb"):
        list(dashboard([str(tmp_path / "runs")]))


@pytest.mark.parametrize("is_on_wandb", [False, True])
def test_a_sweep_ends_with_its_report_and_its_workspace(tmp_path, capsys, is_on_wandb):
    sweep = write_sweep(tmp_path, {0.1: [2]}, tracked(tmp_path) if is_on_wandb else None)
    conclude(sweep)
    said = capsys.readouterr().out
    assert "report.html" in said and "<html" in (sweep / "report.html").read_text()
    assert (tmp_path / "wandb").exists() == ("WANDB_MODE=online" in said) == is_on_wandb


@pytest.mark.slow
def test_the_winners_of_a_tuning_are_runs_with_curves_in_its_workspace(tmp_path):
    settings = ["algorithm=all_reduce", "hardware=sim_ethernet", "hardware.num_workers=2", "problem=least_squares"]
    settings += ["problem.samples=100", "problem.features=4", "problem.condition=2", "target.loss=0.1"]
    settings += ["tracking.project=mine", "tracking.id=one", "--seeds=2", "--jobs=1"]
    done = module("harness.commands.tune", *settings, cwd=tmp_path, timeout_s=10 * PATIENCE_S)
    assert done.returncode == 0 and "WANDB_MODE=online" in done.stdout, done
    winners = [Record(each) for each in tmp_path.glob("runs/tunings/*/runs/*")]
    shown = saved(tmp_path / "runs")[0]["filters"]["filters"][-1]["value"][1:]
    ids = {winner.summary()[key] for winner in winners for key in ("run/id", "speedup/baseline_id")}
    assert len(shown) == 4 and set(shown) == ids
    for each in winners:
        (file,) = tmp_path.glob(f"runs/wandb/offline-run-*/run-{each.manifest()['id']}.wandb")
        kinds = [wandb_log.field_numbers(record) for record in wandb_log.read_records(file.read_bytes())]
        assert kinds.count({wandb_log.HISTORY}) == len(each.rows()) > 1
        assert repr(each.summary()["speedup/time_to_target"]).encode() in file.read_bytes()


def test_an_interrupt_during_the_report_says_that_the_jobs_are_kept(tmp_path, monkeypatch):
    def interrupt(*arguments):
        raise KeyboardInterrupt

    monkeypatch.setattr("harness.commands.sweeps.ending.write_html", interrupt)
    with pytest.raises(KeyboardInterrupt, match="the results of all jobs are in"):
        conclude(write_sweep(tmp_path, {0.1: [2]}))


def test_a_failure_to_draw_does_not_fail_a_sweep(tmp_path, capsys, monkeypatch):
    sweep = write_sweep(tmp_path, {0.1: [2]}, tracked(tmp_path))
    monkeypatch.setattr("harness.commands.compare.html", lambda *arguments: 1 / 0)
    monkeypatch.setitem(sys.modules, "harness.records.tracking.wandb_workspace", None)
    assert conclude(sweep) == 0
    said = capsys.readouterr().out
    assert "note: the report could not be written" in said and "note: there is no workspace" in said


def test_a_missing_extra_is_reported_with_what_to_install(tmp_path, monkeypatch):
    write_twins(tmp_path / "runs")
    monkeypatch.setitem(sys.modules, "wandb_workspaces", None)
    monkeypatch.delitem(sys.modules, "harness.records.tracking.wandb_workspace", raising=False)
    with pytest.raises(UserError, match=r"pip install 'wandb-workspaces"):
        list(dashboard([str(tmp_path / "runs")]))
