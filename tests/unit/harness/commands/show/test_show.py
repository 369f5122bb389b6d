"""`twinclock show` tells how far a run or a sweep is, and whether it still runs."""

import os
import platform
import sys
import time

import pytest
from run_folders import write_run

from harness.commands.show.__main__ import main
from harness.commands.sweeps import journal
from harness.commands.sweeps.journal import EndedJob
from harness.commands.sweeps.saved import SavedJob, save_sweep
from harness.records.latest import find_latest_run
from harness.records.manifest import RunInfo, manifest
from harness.records.record import Record
from harness.runner.resume import lock
from harness.runner.resume.lock import lock_folder

ROW = {"progress/epoch": 2.5, "time/run_s": 3.0, "time/left_s": 9.0, "train/loss": 0.625}
NO_PID = 2**22 + 1  # above the largest pid of Linux


def write_unfinished_run(folder, rows=(ROW,)):
    record = Record(folder)
    record.start(
        manifest(RunInfo("a", "run", "real", "wall", 1, 0, "p", "q", None, [], {"budget": {"epochs": 10.0}}), [])
    )
    record.rewrite(rows)
    return record


@pytest.fixture
def printed(monkeypatch, capsys):
    def run_show(folder, status=0):
        monkeypatch.setattr(sys, "argv", ["show", str(folder)])
        assert main() == status
        return capsys.readouterr().out

    return run_show


def test_a_running_run_shows_its_progress_and_is_left_as_it_is(tmp_path, printed):
    write_unfinished_run(tmp_path)
    with lock_folder(tmp_path):
        before = {path: path.read_bytes() for path in tmp_path.iterdir()}
        text = printed(tmp_path)
        assert {path: path.read_bytes() for path in tmp_path.iterdir()} == before
    assert "status      running\n" in text
    assert "epoch 2.5 of 10 (25%), after 3 s, about 9 s left" in text and "train/loss 0.625" in text


@pytest.mark.parametrize(
    ("holder", "silent_s", "state"),
    [
        (f"{platform.node()} {NO_PID}", 0, "killed"),
        ("elsewhere 1", 0, "running"),
        ("elsewhere 1", 3600, "killed"),
        ("", 0, "running, or killed"),
    ],
    ids=["dead here", "beats elsewhere", "silent elsewhere", "no holder"],
)
def test_the_lock_tells_a_killed_run_from_a_running_one(tmp_path, printed, holder, silent_s, state):
    write_unfinished_run(tmp_path)
    (tmp_path / lock.FILE).write_text(holder)
    os.utime(tmp_path / lock.FILE, (time.time() - silent_s,) * 2)
    text = printed(tmp_path, status=int(state == "killed"))
    assert f"status      {state}\n" in text and (" s left" in text) == (state == "running")


@pytest.mark.parametrize("state", ["failed", "interrupted", "diverged"])
def test_a_run_that_has_ended_early_shows_its_error_and_fails_the_command(tmp_path, printed, state):
    write_unfinished_run(tmp_path, rows=()).finish({}, state, "the disk is full")
    text = printed(tmp_path, status=1)
    assert f"{state}: the disk is full" in text and "no evaluation" in text


def test_a_sweep_shows_its_jobs_and_compares_those_that_have_finished(tmp_path, printed):
    save_sweep(tmp_path, ["-m", "seed=0,1,2"], [SavedJob(["data=sharded", f"seed={n}"], str(n)) for n in range(3)])
    write_run(tmp_path / "0")
    journal.add(tmp_path, EndedJob(0, "seed=0", "0", "finished", 4.0, "target after 12 ms"))
    write_unfinished_run(tmp_path / "1")
    with lock_folder(tmp_path), lock_folder(tmp_path / "1"):
        text = printed(tmp_path)
    assert "running, 1 of 3 jobs finished" in text and "target after 12 ms" in text and "ranking of" in text
    assert "  1  seed=1  running: epoch 2.5 of 10" in text and "to continue" not in text

    journal.add(tmp_path, EndedJob(1, "seed=1", "1", "interrupted", 1.0, ""))
    text = printed(tmp_path)
    assert "interrupted, 1 of 3 jobs finished" in text and "-m resume=" in text

    (tmp_path / "2").mkdir()
    for number in (1, 2):
        journal.add(tmp_path, EndedJob(number, f"seed={number}", str(number), "failed", 1.0, "it diverged"))
    text = printed(tmp_path)
    assert "ended, 1 of 3 jobs finished, 2 failed" in text and "to continue" not in text


def test_the_default_is_the_run_or_sweep_that_was_begun_last(tmp_path):
    files = ["2026-01-31/12-00-00-0-sgd/manifest.json", "sweeps/2026-01-31_13-00-00-0/sweep.json"]
    for name in [*files, "2026-01-31/14-00-00-0-sgd/manifest.json"]:
        file = tmp_path / "runs" / name
        file.parent.mkdir(parents=True)
        file.touch()
        assert find_latest_run(tmp_path) == file.parent
