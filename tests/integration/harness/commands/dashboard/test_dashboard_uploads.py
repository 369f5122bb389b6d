"""Where a dashboard's runs go, and what happens to those that were deleted on the server."""

import json
import shutil

import pytest
from commands import ROOT, Python
from trained_runs import write_sweep
from wandb_server import ENTITY, count_rows, environment, list_ids, serving

from harness.commands.workspaces import dashboard, update_runs
from harness.records.record import Record
from harness.records.tracking import WandB, wandb_destination
from harness.records.tracking.wandb_baseline import read_info
from harness.records.tracking.wandb_sync import find_marker

LAB = {"WANDB_ENTITY": "lab", "WANDB_PROJECT": "thesis"}
DASHBOARD = "harness.commands.dashboard runs/sweeps"
ONLINE_SWEEP = (
    "run -m algorithm=all_reduce problem=digits_mlp hardware=sim_ethernet hardware.num_workers=2 budget.steps=12 "
    "budget.observations=4"
)
NUM_ROWS = 101  # of each run of `write_jobs`


def write_jobs(folder, num_seeds, project="twinclock"):
    """Write a sweep with its offline runs, and return the summaries of its jobs."""
    tracking = {"project": project, "entity": None, "mode": "offline", "directory": str(folder / "runs")}
    jobs = sorted(write_sweep(folder / "runs", {0.1: [2] * num_seeds}, {"tracking": tracking}).iterdir())
    for record in map(Record, jobs):
        record.amend({"run_label": read_info(record).label})
    assert not list(update_runs(jobs))
    return [Record(job).summary() for job in jobs]


def run_module(server, folder, words, status=0, **variables):
    variables |= environment(server, folder) | {"PYTHONPATH": str(ROOT)}
    with Python(["-m", *words.split()], cwd=folder, env=variables) as process:
        printed, errors = process.communicate(timeout=240)
    assert process.returncode == status, errors
    return printed + errors


def upload(server, folder, **variables):
    """Return what the command prints, and the ids of the runs in its workspace."""
    printed = run_module(server, folder, DASHBOARD, **variables)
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


@pytest.mark.slow
@pytest.mark.parametrize("refused", ["/file_stream", "/upload/"])
def test_refused_rows_or_files_are_an_error_and_are_sent_again(tmp_path, refused):
    (job,) = write_jobs(tmp_path, 1)
    with serving() as server:
        server.refused = {refused: 403}
        assert "403" in run_module(server, tmp_path, DASHBOARD, status=1)
        assert not list(tmp_path.glob("runs/wandb/*/*.synced"))
        server.refused = {}
        assert "3 offline runs" in upload(server, tmp_path)[0]
        assert count_rows(server, job["run/id"]) == NUM_ROWS


def test_the_servers_count_of_rows_overrules_a_marker(tmp_path, monkeypatch):
    def mark(folders, **options):
        find_marker(*folders).touch()
        return []

    monkeypatch.setattr(wandb_destination, "sync_folders", mark)
    run_id = write_jobs(tmp_path, 1)[0]["run/id"]
    folders = list(tmp_path.glob(f"runs/wandb/offline-run-*-{run_id}"))
    mark(folders)
    counts = [0, 7, NUM_ROWS]  # the server is slow to count, and is asked once for each upload
    destination = wandb_destination.Destination("server", "lab", "thesis", lambda ids: {run_id: counts.pop(0)})
    for num_sent in (1, 2, 2):
        assert not destination.send({run_id: folders})
        assert destination.num_sent == num_sent and find_marker(*folders).exists()


@pytest.mark.slow
def test_a_dashboard_keeps_its_baseline_and_its_speedups_after_wandb_clean(tmp_path):
    def clean():
        run_module(server, tmp_path, "wandb clean --force --min-hours 0", WANDB_DIR="runs")
        assert not list(tmp_path.glob("runs/wandb/offline-run-*"))

    (job,) = write_jobs(tmp_path, 1)
    baseline_id = job["speedup/baseline_id"]
    with serving() as server:
        server.refused = {"/file_stream": 403}
        run_module(server, tmp_path, "wandb sync runs/wandb")
        server.refused = {}
        clean()
        assert baseline_id in upload(server, tmp_path)[1]
        assert count_rows(server, job["run/id"]) == count_rows(server, baseline_id) == NUM_ROWS
        clean()
        shutil.rmtree(tmp_path / "runs/baselines")  # now only the server knows the baseline
        assert baseline_id in upload(server, tmp_path)[1]
        assert "at_loss/speedup" in dict(server.calls)["UpsertView2"]["spec"]


@pytest.mark.parametrize("file", ["wandb/settings", "config/settings"])
def test_the_names_of_wandb_init_count_after_those_of_the_run_and_of_variables(tmp_path, monkeypatch, file):
    def direct(project, entity):
        settings = WandB(project, entity, "offline", "runs").direct_upload()
        return f"{settings.entity}/{settings.project}"

    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("WANDB_CONFIG_DIR", str(tmp_path / "config"))
    for name in LAB:
        monkeypatch.delenv(name, raising=False)
    (tmp_path / file).parent.mkdir()
    (tmp_path / file).write_text("[default]\nentity = lab\nproject = thesis\n")
    assert direct("twinclock", None) == "lab/thesis"
    assert direct("mine", "me") == "me/mine"
    monkeypatch.setenv("WANDB_PROJECT", "twinclock")
    assert direct("twinclock", None) == "lab/twinclock"


@pytest.mark.slow
def test_an_online_sweep_goes_once_to_the_project_of_wandb_init(tmp_path):
    with serving() as server:
        run_module(server, tmp_path, "wandb init -e lab -p thesis")
        assert "1 offline run to lab/thesis" in run_module(server, tmp_path, ONLINE_SWEEP), "that is the comparison"
    assert len(list_ids(server, "lab", "thesis")) == 3
    assert {asked["project"] for name, asked in server.calls if name == "UpsertBucket"} == {"thesis"}


@pytest.mark.slow(all_cases=True)
@pytest.mark.parametrize(
    ("words", "project"),
    [
        (ONLINE_SWEEP.replace(" -m", ""), "thesis"),
        (ONLINE_SWEEP, "twinclock"),
        ("harness.commands.launch --nproc-per-node 1 --hardware sim_cpu script.py", "thesis"),
    ],
    ids=["run", "sweep", "script"],
)
def test_an_online_run_stays_in_the_project_of_its_wandb_init(tmp_path, words, project):
    (tmp_path / "script.py").write_text("print('trained')")
    (tmp_path / "paper").mkdir()
    with serving() as server:
        run_module(server, tmp_path, f"wandb init -e lab -p {project}")
        run_module(server, tmp_path, words)
        run_module(server, tmp_path / "paper", "wandb init -e other -p paper")
        run_module(server, tmp_path / "paper", "harness.commands.dashboard ../runs")
    places = {(asked["entity"], asked["project"]) for name, asked in server.calls if name == "UpsertBucket"}
    assert places == {("lab", project)}
    assert dict(server.calls)["UpsertView2"]["projectName"] == project


@pytest.mark.slow
@pytest.mark.parametrize("mode", ["online", "offline"])
def test_a_typed_default_project_wins_over_that_of_wandb_init(tmp_path, mode):
    with serving() as server:
        run_module(server, tmp_path, "wandb init -e lab -p thesis")
        run_module(server, tmp_path, f"{ONLINE_SWEEP} tracking.project=twinclock tracking.mode={mode}")
        run_module(server, tmp_path, DASHBOARD)
    assert {asked["project"] for name, asked in server.calls if name == "UpsertBucket"} == {"twinclock"}


@pytest.mark.slow
def test_an_online_run_whose_rows_are_refused_is_kept_offline(tmp_path):
    with serving() as server:
        server.refused = {"/file_stream": 403}
        printed = run_module(server, tmp_path, ONLINE_SWEEP.replace(" -m", ""))
    assert "the run is kept offline" in printed and "403" in printed
    assert len(list(tmp_path.glob("runs/wandb/offline-run-*"))) == 2
    assert not list(tmp_path.glob("runs/wandb/*/*.synced"))
