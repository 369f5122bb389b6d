"""Runs, comparisons and dashboards on a W&B that can be reached: a server of the test's own."""

import base64
import json
import shutil
import sys
from pathlib import Path

import pytest
from commands import ROOT, Python, command
from run_folders import write_twins
from wandb_server import ENTITY, environment, serving, streamed
from workspace_keys import check_workspace, list_panels, read_offline_runs, read_uploaded_runs, select_runs

from harness.records.record import Record

RUN_AND_COMPARISON = """
from plotly.graph_objects import Figure, Scatter
from harness.records.manifest import RunInfo
from harness.records.tracking import WandB

settings = WandB("project", None, "online", "runs")
info = RunInfo("ab12", "sim-sgd", "simulated", "virtual", 2, 0, "pair", "problem", None, [], {"seed": 0})
with settings.open(info) as tracker:
    tracker.log([{"progress/epoch": 1.0, "time/run_s": 0.5, "train/loss": 0.25}])
    tracker.finish({"train/loss": 0.25}, exit_code=0)
    print(tracker.hint)

from harness.records.tracking.wandb_runs import upload_comparison

figures = {"loss_over_time": Figure(Scatter(x=[0, 1], y=[2, 1]))}
print(upload_comparison(settings, "twins", {"runs": ["ab12"]}, {"error/time": -0.1}, figures))

import shutil
from dataclasses import replace
from pathlib import Path
from harness.runner.evaluation.curves import Curves
from harness.records.record import Record

rows = [{"progress/sample": 10 * number} for number in range(6)]
record, info = Record(Path.cwd()), replace(info, id="cd34", kind="resumed")
with settings.open(info) as tracker:
    tracker.log(rows[:2])
record.rewrite(rows[:4])  # as if the run had been killed before it uploaded two rows
shutil.rmtree("runs/wandb")  # as `wandb clean` does
with settings.open(info) as tracker:
    curves = Curves(record, tracker)
    curves.rewind(curves.recorded()[:3])
    curves.track(rows)
"""


def talk(folder, *arguments, trials=()):
    """What a Python process prints, and what it asked of W&B, by operation or path."""
    with serving() as server:
        server.trials += trials
        settings = environment(server, folder) | {"PYTHONPATH": str(ROOT)}
        settings["PATH"] = f"{Path(sys.executable).parent}:{settings['PATH']}"  # an agent starts `python`
        settings["WANDB_APP_URL"] = f"{settings['WANDB_BASE_URL']}/wandb"
        if trials:
            del settings["WANDB_MODE"]
        with Python(arguments, cwd=folder, env=settings) as process:
            printed, errors = process.communicate(timeout=240)
    assert process.returncode == 0, errors
    assert not [name for name, _ in server.calls if name.startswith("CONNECT") or "http" in name], (
        "it left this machine"
    )
    return printed, server.calls


@pytest.fixture(scope="module")
def conversation(tmp_path_factory):
    return talk(tmp_path_factory.mktemp("online"), "-c", RUN_AND_COMPARISON)


def buckets(calls, run_type):
    return [asked for name, asked in calls if name == "UpsertBucket" and asked["jobType"] == run_type]


def test_a_run_is_uploaded_with_its_pair_and_both_curves(conversation):
    printed, calls = conversation
    run = buckets(calls, "simulated")[-1]
    assert (run["name"], run["displayName"]) == ("ab12", "sim-sgd")
    assert json.loads(run["config"])["pair_id"] == {"value": "pair"}
    (row,) = streamed(calls, "ab12", "wandb-history.jsonl")
    assert row["train/loss"] == row["by_time/train/loss"] == 0.25
    assert streamed(calls, "ab12", "wandb-summary.json")[-1]["pair_id"] == "pair"
    assert f"/{ENTITY}/project/runs/ab12" in printed


def test_a_resumed_run_uploads_the_rows_that_the_server_lacks_and_none_twice(conversation):
    rows = streamed(conversation[1], "cd34", "wandb-history.jsonl")
    assert [(row["_step"], row["progress/sample"]) for row in rows] == [(step, 10 * step) for step in range(6)]


def test_a_comparison_is_uploaded_with_its_figures(conversation):
    _, calls = conversation
    comparison = buckets(calls, "comparison")[-1]
    summary = streamed(calls, comparison["name"], "wandb-summary.json")[-1]
    assert summary["error/time"] == -0.1
    path = summary["figures/loss_over_time"]["path"]
    (figure,) = [json.loads(body) for name, body in calls if name == f"PUT /upload/{path}"]
    assert figure["data"][0]["type"] == "scatter"


def test_a_dashboard_is_uploaded_with_the_real_twin_as_its_baseline(tmp_path):
    twin, _ = write_twins(tmp_path / "runs")
    printed, calls = talk(tmp_path, "-m", "harness.commands.dashboard", "runs")
    (view,) = [asked for name, asked in calls if name == "UpsertView2"]
    assert (view["entityName"], view["projectName"]) == (ENTITY, "project")
    (run_set,) = json.loads(view["spec"])["section"]["runSets"]
    assert base64.b64decode(run_set["baselineRunId"]).decode() == f"Run:v1:{twin['id']}:project:{ENTITY}"
    assert f"/wandb/{ENTITY}/project?nw=" in printed
    (comparison,) = {each["name"] for each in buckets(calls, "comparison")}
    assert comparison in run_set["filters"]["filters"][-1]["value"]
    table = streamed(calls, comparison, "wandb-summary.json")[-1]["table"]
    assert "hogwild" in dict(calls)[f"PUT /upload/{table['path']}"]


@pytest.mark.slow
@pytest.mark.parametrize("is_lost", [False, True])
def test_a_dashboard_uploads_offline_runs_from_another_folder_and_without_their_wandb_files(is_lost, tmp_path):
    (tmp_path / "project").mkdir()
    chosen = ["algorithm=sgd", "problem=digits_mlp", "hardware=sim_cpu", "budget.steps=4", "baseline=none"]
    done = command(*chosen, "hydra.run.dir=runs/one", cwd=tmp_path / "project")
    assert done.returncode == 0, done.stderr
    if is_lost:
        shutil.rmtree(tmp_path / "project/runs/wandb")
    _, calls = talk(tmp_path, "-m", "harness.commands.dashboard", "project/runs/one")
    record = Record(tmp_path / "project/runs/one")
    assert len(streamed(calls, record.manifest()["id"], "wandb-history.jsonl")) == len(record.rows())
    assert is_lost or any(tmp_path.glob("project/runs/wandb/*/*.synced"))


@pytest.mark.slow(all_cases=True)
@pytest.mark.parametrize(
    ("mode", "swept", "field", "key"),
    [
        ("offline", "algorithm.learning_rate=0.05,0.1", "xAxis", "config:algorithm.value.learning_rate"),
        ("online", "seed=0,1", "groupBy", "run_label.value"),
    ],
    ids=["offline", "online"],
)
def test_the_runs_of_a_sweep_have_every_key_that_its_workspace_names(mode, swept, field, key, tmp_path):
    chosen = ["algorithm=all_reduce", "hardware=cpu,sim_cpu", "hardware.num_workers=2", swept, f"tracking.mode={mode}"]
    chosen += ["problem=least_squares", "problem.samples=400", "problem.features=4", "problem.condition=2"]
    chosen += ["target.loss=0.1", "budget.epochs=5"]
    _, calls = talk(tmp_path, str(ROOT / "run.py"), "-m", *chosen)
    if mode == "offline":
        assert not calls
        (file,) = tmp_path.glob("runs/wandb/dashboard-*.json")
        check_workspace(json.loads(file.read_text())["spec"], read_offline_runs(tmp_path / "runs"))
        _, calls = talk(tmp_path, "-m", "harness.commands.dashboard", "runs/sweeps")
    (spec,) = [json.loads(asked["spec"]) for name, asked in calls if name == "UpsertView2"]
    runs = read_uploaded_runs(calls)
    check_workspace(spec, runs)
    assert select_runs(spec, runs) == runs
    assert {run.fields["jobType"] for run in runs} == {"real", "simulated", "baseline", "comparison"}
    panels = [panel["config"] for panel in list_panels(spec)]
    assert key in [panel.get(field) for panel in panels]
    assert ["at_loss/speedup"] in [panel.get("metrics") for panel in panels]
    assert {run.fields["jobType"] for run in runs if panels[0]["metrics"][0] in run.summary} == {"real", "simulated"}


@pytest.mark.slow
def test_an_agent_runs_a_trial_with_its_default_command(tmp_path):
    chosen = {"algorithm": "all_reduce", "hardware": "sim_ethernet", "problem": "digits_mlp", "budget": {"epochs": 0.5}}
    chosen |= {"algorithm.learning_rate": 1e-05, "algorithm.max_grad_norm": None, "baseline": "none"}
    arguments = {key: {"value": value} for key, value in chosen.items()}
    trial = {"type": "run", "run_id": "trial1", "program": str(ROOT / "run.py"), "args": arguments}
    _, calls = talk(tmp_path, "-m", "wandb", "agent", "--count=1", f"{ENTITY}/theirs/sweep1", trials=[trial])
    runs = buckets(calls, "simulated")
    assert (runs[0]["name"], runs[0]["sweep"], runs[0]["project"]) == ("trial1", "sweep1", "theirs")
    config = json.loads([each for name, each in calls if name == "UpsertBucket" and each["config"]][-1]["config"])
    assert (
        config["algorithm"]["value"] == "all_reduce" and config["algorithm_settings"]["value"]["learning_rate"] == 1e-05
    )
    assert config["budget"]["value"].items() > {"epochs": 0.5}.items()
    (history,) = tmp_path.glob("runs/*/*/history.jsonl")
    assert len(streamed(calls, "trial1", "wandb-history.jsonl")) == len(history.read_text().splitlines()) > 1
