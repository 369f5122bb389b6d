"""The dashboard where W&B is offline: a file, what to do later, and what is refused."""

import base64
import json
import shutil
import sys

import pytest
from run_folders import write_run, write_twins

from harness.commands.dashboard import dashboard
from harness.errors import UserError
from harness.terminal.commands import typed

pytestmark = pytest.mark.filterwarnings("ignore::DeprecationWarning")  # of pydantic, about wandb-workspaces


@pytest.fixture(autouse=True)
def offline(monkeypatch):
    monkeypatch.setenv("WANDB_MODE", "offline")
    monkeypatch.setenv("WANDB_BASE_URL", "http://127.0.0.1:9")  # the discard port: nobody answers


def test_an_offline_dashboard_is_a_file_that_pairs_the_twins(tmp_path):
    real, simulated = write_twins(tmp_path / "runs")
    said = "\n".join(dashboard([str(tmp_path / "runs")]))
    file = tmp_path / f"runs/wandb/dashboard-{real['id']}.json"
    assert str(file) in said and f"WANDB_MODE=online {typed('dashboard')} {tmp_path / 'runs'}" in said
    section = json.loads(file.read_text())["spec"]["section"]
    (run_set,) = section["runSets"]
    assert real["id"] in base64.b64decode(run_set["baselineRunId"]).decode()
    assert run_set["grouping"] == [{"section": "run", "name": "jobType"}]
    (those,) = run_set["filters"]["filters"]
    assert those["value"] == [real["id"], simulated["id"]]
    axes = {panel["config"].get("xAxis") for each in section["panelBankConfig"]["sections"] for panel in each["panels"]}
    assert {"time/run_s", "progress/epoch"} <= axes


def test_runs_that_wait_to_be_uploaded_are_named(tmp_path):
    for index, run in enumerate(write_twins(tmp_path / "runs")):
        folder = tmp_path / f"runs/wandb/offline-run-20260101_000000-{run['id']}"
        folder.mkdir(parents=True)
        (folder / f"run-{run['id']}.wandb").touch()
        if index == 0:
            (folder / f"run-{run['id']}.wandb.synced").touch()
    (line,) = [line for line in dashboard([str(tmp_path / "runs")]) if "wandb sync" in line]
    assert line.endswith(folder.name) and line.count("offline-run") == 1


def test_runs_without_a_twin_on_wandb_are_refused(tmp_path):
    write_twins(tmp_path / "runs")
    shutil.rmtree(tmp_path / "runs/real")
    write_run(tmp_path / "runs/untracked")
    with pytest.raises(UserError, match="tracking=wandb"):
        list(dashboard([str(tmp_path / "runs")]))


def test_a_missing_extra_is_reported_with_what_to_install(tmp_path, monkeypatch):
    write_twins(tmp_path / "runs")
    monkeypatch.setitem(sys.modules, "wandb_workspaces", None)
    with pytest.raises(UserError, match=r"pip install 'wandb-workspaces"):
        list(dashboard([str(tmp_path / "runs")]))
