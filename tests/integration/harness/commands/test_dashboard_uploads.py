"""Where a dashboard's runs go, and what happens to those that were deleted on the server."""

import json

import pytest
from commands import ROOT, Python
from trained_runs import write_sweep
from wandb_server import ENTITY, environment, list_ids, serving

from harness.commands.dashboard import dashboard, update_runs
from harness.records.record import Record

LAB = {"WANDB_ENTITY": "lab", "WANDB_PROJECT": "thesis"}


def write_jobs(folder, num_seeds, project="twinclock"):
    """Write a sweep with its offline runs, and return the summaries of its jobs."""
    tracking = {"project": project, "entity": None, "mode": "offline", "directory": str(folder / "runs")}
    jobs = sorted(write_sweep(folder / "runs", {0.1: [2] * num_seeds}, {"tracking": tracking}).iterdir())
    assert not list(update_runs(jobs))
    return [Record(job).summary() for job in jobs]


def upload(server, folder, **variables):
    """Return what the command prints, and the ids of the runs in its workspace."""
    variables |= environment(server, folder) | {"PYTHONPATH": str(ROOT)}
    with Python(["-m", "harness.commands.dashboard", "runs/sweeps"], cwd=folder, env=variables) as process:
        printed, errors = process.communicate(timeout=240)
    assert process.returncode == 0, errors
    view = dict(server.calls)["UpsertView2"]
    ids = set(json.loads(view["spec"])["section"]["runSets"][0]["filters"]["filters"][-1]["value"])
    assert ids <= list_ids(server, view["entityName"], view["projectName"])
    return printed, ids


def test_runs_keep_the_project_that_they_named_and_a_note_says_so(tmp_path, monkeypatch):
    monkeypatch.setattr("harness.compare.reports.upload.drawn", lambda table: [])
    for name, value in (LAB | {"WANDB_MODE": "offline"}).items():
        monkeypatch.setenv(name, value)
    write_jobs(tmp_path, 1, project="mine")
    note, *_ = dashboard([str(tmp_path / "runs/sweeps")])
    assert "WANDB_PROJECT=thesis" in note and "mine" in note
    (file,) = tmp_path.glob("runs/wandb/dashboard-*.json")
    assert json.loads(file.read_text()).items() >= {"entity": "lab", "project": "mine"}.items()


@pytest.mark.slow
def test_each_server_team_and_project_gets_the_runs_once(tmp_path):
    write_jobs(tmp_path, 1)
    with serving() as server:
        assert "3 offline runs to lab/thesis" in upload(server, tmp_path, **LAB)[0]
        assert not list_ids(server, ENTITY, "twinclock")
        assert f"3 offline runs to {ENTITY}/twinclock" in upload(server, tmp_path)[0]
        assert "uploaded" not in upload(server, tmp_path, **LAB)[0]
    with serving() as other:
        assert "3 offline runs to lab/thesis" in upload(other, tmp_path, **LAB)[0]


@pytest.mark.slow
@pytest.mark.parametrize("status", [409, 410])
def test_deleted_jobs_are_named_and_left_out_and_a_deleted_baseline_gets_a_new_id(tmp_path, status):
    kept, *pruned = write_jobs(tmp_path, 7)  # more are deleted than `wandb sync` sends at a time
    baseline_id = kept["speedup/baseline_id"]
    with serving() as server:
        server.deleted_status = status
        server.deleted = {baseline_id, *(summary["run/id"] for summary in pruned)}
        printed, ids = upload(server, tmp_path, **LAB)
    assert all(summary["run/name"] in printed for summary in pruned)
    assert len(ids) == 3 and ids > {kept["run/id"], f"{baseline_id}-2"}
