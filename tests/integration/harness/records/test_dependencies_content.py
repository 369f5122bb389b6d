"""A small file's content decides whether it has changed, even if it is saved again or its project moves."""

import os
from pathlib import Path

import pytest
from commands import command
from small_study import CHOICES, run_study, write_study

import twinclock
from harness.data_files import stamps

CODE = """
import os, pathlib, torch
criterion = torch.nn.MSELoss
def Net():
    return torch.nn.Linear(1, 1)
def dataset(folder):
    statistics = pathlib.Path(folder, "stats.json")
    statistics.write_text(pathlib.Path(folder, "rows.txt").read_text())
    rows = torch.full((64, 1), float(statistics.read_text()) / len(os.listdir(folder)))
    return torch.utils.data.TensorDataset(rows, rows)
"""


def test_time_stamps_count_only_for_files_that_are_not_hashed(tmp_path: Path) -> None:
    def take_stamp() -> str:
        return stamps.add_digest(stamps.tree_stamp(str(tmp_path), os.devnull), f"tree:{tmp_path}")

    for name in ("stats.json", *(f"{number:03}.png" for number in range(200))):
        (tmp_path / name).write_text("1")
    first = take_stamp()
    os.utime(tmp_path / "stats.json", (1, 1))
    assert not stamps.has_changed(first, take_stamp())
    os.utime(tmp_path / "199.png", (1, 1))
    assert stamps.has_changed(first, take_stamp())
    assert not stamps.has_changed(first, take_stamp(), has_moved=True)
    (tmp_path / "000.png").rename(tmp_path / "0.png")
    assert stamps.has_changed(first, take_stamp(), has_moved=True)


@pytest.mark.slow
def test_saved_statistics_and_a_move_change_nothing_but_an_edit_does(tmp_path: Path) -> None:
    project = tmp_path / "first"
    write_study(project, CODE)
    (project / "corpus").mkdir()
    (project / "corpus/rows.txt").write_text("1")
    folder = "+problem.dataset.folder=corpus"
    first = run_study(project, folder, "one")
    assert run_study(project, folder, "two")["speedup/baseline_id"] == first["speedup/baseline_id"]
    assert "problem.data_version" not in twinclock.compare(project / "runs/one", project / "runs/two").runs

    project = project.rename(tmp_path / "second")
    named = [folder, "algorithm=all_reduce", "hardware=sim_ethernet", f"baseline='{first['speedup/baseline_id']}'"]
    run_study(project, " ".join(named), "moved")
    (project / "corpus/rows.txt").write_text("2")
    assert "changed: run it again" in command(*CHOICES, *named, cwd=project).stderr
