"""The ending of a sweep serves any folder of runs."""

from pathlib import Path

import pytest
from trained_runs import write_sweep

from harness.commands.sweeps import journal
from harness.commands.sweeps.ending import end_runs, find_open_sweeps
from harness.commands.sweeps.journal import EndedJob
from harness.records.record import Record
from harness.terminal.console import Terminal


def test_separate_runs_get_the_best_baseline(tmp_path: Path, capsys: pytest.CaptureFixture) -> None:
    records = [*map(Record, write_sweep(tmp_path, {0.1: [8], 0.4: [2]}).iterdir())]
    against_best = min(record.summary()["speedup/time_to_target"] for record in records)
    end_runs([str(tmp_path)], Terminal())
    assert [record.summary()["speedup/time_to_target"] for record in records] == pytest.approx([against_best] * 2)
    printed = capsys.readouterr().out
    assert "replace those in the files of 1 run" in printed
    assert "conclusion" in printed and not (tmp_path / "report.html").exists()


def test_a_runs_dir_has_its_queued_sweeps(tmp_path: Path) -> None:
    for name, status in (("done", "finished"), ("waiting", "queued")):
        (tmp_path / "sweeps" / name).mkdir(parents=True)
        journal.add(tmp_path / "sweeps" / name, EndedJob(0, "seed=0", ".", status, 0.0, "", "7_0"))
    assert find_open_sweeps(tmp_path) == find_open_sweeps(tmp_path / "sweeps") == [tmp_path / "sweeps/waiting"]
    assert not find_open_sweeps(tmp_path / "sweeps/waiting")
