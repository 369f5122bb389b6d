"""Folders, sweeps and patterns become runs; what cannot be compared is named."""

import json

import pytest
from run_folders import write_run

from harness.compare.reading.runs import read_runs, with_readable_rows


def names(found):
    return [each.directory.name for each in found]


def test_runs_are_found_at_any_depth_in_the_order_of_jobs(tmp_path):
    for job in (10, 9):
        write_run(tmp_path / f"sweeps/one/{job}-hogwild")
    write_run(tmp_path / "2026-01-02/alone")
    runs, skipped = read_runs([tmp_path])
    assert names(runs) == ["alone", "9-hogwild", "10-hogwild"] and not skipped


def test_baselines_are_left_out_unless_named(tmp_path):
    write_run(tmp_path / "baselines/sgd")
    write_run(tmp_path / "mine")
    assert names(read_runs([tmp_path])[0]) == ["mine"]
    assert names(read_runs([tmp_path / "baselines"])[0]) == ["sgd"]


def test_a_run_that_is_named_twice_is_read_once(tmp_path):
    run = write_run(tmp_path / "run")
    assert names(read_runs([tmp_path, run, f"{tmp_path}/r*"])[0]) == ["run"]


def _cut(run):
    (run / "manifest.json").write_text('{"id": ')


def _foreign(run):
    (run / "manifest.json").write_text('{"dependencies": []}')


def _of_another_program(run):
    manifest = json.loads((run / "manifest.json").read_text())
    (run / "manifest.json").write_text(json.dumps(manifest | {"tags": None}))


def _without_summary(run):
    (run / "summary.json").unlink()


def _never_began(run):
    for file in list(run.iterdir()):
        file.unlink()
    (run / ".hydra").mkdir()


def _running(run):
    (run / "summary.json").write_text(json.dumps({"run/status": "running"}))


def _refused(run):
    (run / "manifest.json").write_text(json.dumps({"config": {}}))
    (run / "summary.json").write_text(json.dumps({"run/status": "failed", "run/error": "seed must be whole"}))


@pytest.mark.parametrize(
    "spoil", [_cut, _foreign, _of_another_program, _without_summary, _never_began, _running, _refused]
)
def test_a_folder_that_cannot_be_compared_is_named_and_left_unchanged(tmp_path, spoil):
    spoil(write_run(tmp_path / "bad"))
    write_run(tmp_path / "good")
    before = {path: path.read_bytes() for path in tmp_path.rglob("*") if path.is_file()}
    runs, skipped = read_runs([tmp_path])
    assert names(runs) == ["good"] and names(skipped) == ["bad"] and skipped[0].reason
    assert before == {path: path.read_bytes() for path in tmp_path.rglob("*") if path.is_file()}


@pytest.mark.parametrize("status", ["failed", "interrupted", "running"])
def test_a_run_that_did_not_finish_is_left_out_for_that_reason(tmp_path, status):
    write_run(tmp_path / "run", run__status=status)
    runs, (skipped,) = read_runs([tmp_path])
    assert not runs and status in skipped.reason


def test_a_folder_without_runs_is_named(tmp_path):
    (tmp_path / "empty").mkdir()
    runs, skipped = read_runs([tmp_path / "empty", tmp_path / "absent", f"{tmp_path}/no*"])
    assert not runs and names(skipped) == ["empty", "absent", "no*"]


def test_labels_say_what_a_sweep_varied(tmp_path):
    for latency in (1, 2):
        network = {"hardware": {"network": {"latency_s": latency, "ports": 4}}}
        write_run(tmp_path / str(latency), algorithm="ddp(period=2)", config=network, hardware="ethernet")
    runs, _ = read_runs([tmp_path])
    assert [run.hardware for run in runs] == ["ethernet(latency_s=1)", "ethernet(latency_s=2)"]
    assert [run.algorithm for run in runs] == ["ddp(period=2)"] * 2
    assert [run.problem for run in runs] == ["logistic_regression"] * 2


def test_a_run_with_a_damaged_history_is_skipped_when_curves_are_drawn(tmp_path):
    for name, text in (("good", '{"train/loss": 1}\n{"train/lo'), ("bad", "garbage\n")):
        (write_run(tmp_path / name) / "history.jsonl").write_text(text)
    runs, skipped = with_readable_rows(read_runs([tmp_path])[0])
    assert names(runs) == ["good"] and len(runs[0].rows) == 1 and names(skipped) == ["bad"]


@pytest.mark.parametrize(("launcher", "num_notes"), [("submitit_slurm", 1), ("basic", 0)])
def test_jobs_that_slurm_has_not_accepted_are_counted(tmp_path, launcher, num_notes):
    sweep = tmp_path / "sweeps/one"
    write_run(sweep / "0-sgd")
    (sweep / "sweep.json").write_text(json.dumps({"arguments": [f"hydra/launcher={launcher}"], "jobs": [{}] * 3}))
    (sweep / "jobs.jsonl").write_text('{"number": 0, "folder": "0-sgd"}\n')
    runs, skipped = read_runs([tmp_path])
    assert len(runs) == 1 and [folder.reason.startswith("2 of its jobs") for folder in skipped] == [True] * num_notes
