"""Comparisons, baselines, resumes and tunings respect an edit of a file that a run reads."""

import shutil
import time
from pathlib import Path
from unittest.mock import Mock

import pytest
from commands import command
from composed import setup

import twinclock
from harness.commands.tune.cases import rows_of
from harness.commands.tune.changed_files import check_files
from harness.commands.tune.folder import begin
from harness.commands.tune.journal import Journal
from harness.data_files import hashes, stamps
from harness.errors import UserError
from harness.records.changed_files import FileChanges
from harness.records.dependencies import FILE
from harness.records.record import Record
from harness.runner.baselines.setups import make_baseline
from harness.runner.input_files import collect_dependencies
from harness.tuning.trials import Result, Trial

SMALL = ["problem=least_squares", "problem.samples=128", "problem.features=4", "hardware=sim_ethernet"]
SMALL += ["hardware.num_workers=3", "budget.epochs=2", "budget.observations=2", "tracking=files"]
GRAPH = ["algorithm=gossip", "algorithm/mixing=edge_file", "algorithm.mixing.path=input.txt"]
TRACE = ["algorithm=all_reduce", "faults/availability=trace", "faults.availability.path=input.txt"]
CLIENTS = ["algorithm=federated", "algorithm/availability=trace", "algorithm.availability.path=input.txt"]
SAVING = ["checkpoint.every_epochs=1", "checkpoint.keep=3", "hydra.run.dir=run"]
RING = "0 1\n1 2\n2 0\n"
PATH = "0 1\n1 2\n"
PRESENT = "0,0,100\n1,0,100\n2,0,100\n"
LATE = "0,0,100\n1,1,100\n2,0,100\n"


@pytest.fixture(autouse=True)
def file(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "input.txt").write_text(RING)
    return tmp_path / "input.txt"


def run(*arguments):
    done = command(*arguments, cwd=Path.cwd())
    assert done.returncode == 0, done.stderr
    return done.stdout


def list_edits(folder):
    return [(change.setting, change.is_edited) for change in FileChanges(Path("runs")).find(folder, {})]


@pytest.mark.parametrize(
    ("settings", "setting", "first", "second"),
    [
        (GRAPH, "algorithm.mixing.path", RING, PATH),
        (TRACE, "faults.availability.path", PRESENT, LATE),
        (CLIENTS, "algorithm.availability.path", PRESENT, LATE),
    ],
    ids=["graph", "workers", "clients"],
)
def test_an_edit_counts_but_not_for_a_baseline_that_does_not_read_the_file(file, settings, setting, first, second):
    file.write_text(first)
    made = setup(*SMALL, *settings)
    baseline = Record(Path("baseline"))
    for record, trained in ((Record(Path("run")), made), (baseline, make_baseline(made))):
        record.directory.mkdir()
        collect_dependencies(trained).write(record)
    file.write_text(first)
    assert list_edits(Path("run")) == []
    file.write_text(second)
    assert list_edits(Path("run")) == [(setting, True)]
    assert collect_dependencies(make_baseline(made)).changed(baseline) == []


def test_data_in_another_folder_have_a_stamp(tmp_path, monkeypatch):
    rows = tmp_path / "elsewhere/rows"
    rows.parent.mkdir()
    rows.write_text("1 1:1\n-1 2:1\n" * 10)
    monkeypatch.setenv("TWINCLOCK_DATA", str(rows.parent))
    collect_dependencies(setup("problem=svm", "problem.path=rows", "hardware=sim_numa2")).write(Record(tmp_path))
    rows.write_text("1 1:1\n-1 2:2\n" * 10)
    assert list_edits(tmp_path) == [("problem.path", True)]


def write_large(file, middle=b"a"):
    """Write a file above `HASHED_BYTES`, and return its stamp."""
    half = bytes(stamps.HASHED_BYTES // 2)
    file.write_bytes(half + middle + half)
    return stamps.input_stamp(str(file), "runs")


def test_a_large_file_is_told_apart_by_its_whole_content(file):
    first = write_large(file)
    assert not stamps.has_changed(first, write_large(file.with_name("copy")))
    assert stamps.has_changed(first, write_large(file.with_name("edited"), b"b"), has_moved=True)


def test_a_stored_hash_of_the_ends_matches_the_unedited_file(file):
    now = write_large(file)
    stored = now.partition("#")[0] + "#~f91c49d92caa057acbc57485"  # as release 0.22 has hashed this content
    assert not stamps.has_changed(stored, now) and not stamps.has_other_content(stored, now)
    assert stamps.has_changed(stored, write_large(file, b"bb"))


def test_a_large_file_is_read_once_until_it_changes(file, monkeypatch):
    monkeypatch.setenv("XDG_CACHE_HOME", str(file.parent / "cache"))
    monkeypatch.setattr(hashes, "SETTLED_S", -1)
    read = Mock(wraps=hashes._read_and_hash)
    monkeypatch.setattr(hashes, "_read_and_hash", read)
    first = write_large(file)
    assert stamps.input_stamp(str(file), "runs") == first and read.call_count == 1
    time.sleep(0.02)  # the file system's clock has to tick
    assert stamps.has_other_content(first, write_large(file, b"b"))


@pytest.mark.slow
def test_runs_from_before_and_after_an_edit_of_the_trace_are_not_averaged(file):
    for seed, trace in enumerate((PRESENT, LATE, LATE)):
        file.write_text(trace)
        run(*SMALL, *TRACE, "baseline=none", f"seed={seed}")
    assert twinclock.compare("runs").runs.sort_values("seed")["faults.trace_version"].tolist() == [1, 2, 2]


def test_a_resume_names_an_edited_graph_and_marks_the_run_as_changed(file):
    run(*SMALL, *GRAPH, *SAVING, "baseline=none")
    file.write_text(PATH)
    printed = " ".join(run("resume=run", "budget.epochs=3").split())
    assert "input.txt was edited, and the run uses the edited file from epoch 1.5 on" in printed
    assert "input.txt changed" not in printed
    (change,) = Record(Path("run")).manifest()["changes"]
    assert "input.txt" in change


@pytest.mark.slow
def test_a_run_without_stamps_resumes_and_a_copied_project_has_not_changed(tmp_path, tmp_path_factory, monkeypatch):
    run(*SMALL, *GRAPH, *SAVING)
    Path("run", FILE).unlink()
    assert "input.txt changed" not in run("resume=run", "budget.epochs=3")
    monkeypatch.chdir(shutil.copytree(tmp_path, tmp_path_factory.mktemp("copy") / "project"))
    assert "input.txt changed" not in run("resume=run", "budget.epochs=4")
    assert "changes" not in Record(Path("run")).manifest()


@pytest.mark.slow
def test_a_resumed_run_keeps_the_version_of_its_initial_weights():
    settings = [*SMALL, "algorithm=all_reduce", "baseline=none"]
    for seed in (0, 1):
        run(*settings, f"seed={seed}", f"hydra.run.dir=source{seed}")
    shutil.copy("source0/model.safetensors", "first.safetensors")
    run(*settings, "weights.load=first.safetensors", *SAVING)
    shutil.copy("source1/model.safetensors", "first.safetensors")
    assert "first.safetensors changed" in run("resume=run", "budget.epochs=3")
    assert "changes" not in Record(Path("run")).manifest()
    run(*settings, "weights.load=first.safetensors", "budget.epochs=3", "seed=1", "hydra.run.dir=later")
    assert twinclock.compare("run", "later").runs.sort_values("seed")["problem.data_version"].tolist() == [1, 2]


def test_a_tuning_does_not_go_on_after_an_edit(file):
    rows, _ = rows_of([*SMALL, *GRAPH], [], None)
    folder = begin(Path("runs"), GRAPH)
    assert check_files(rows, folder) == []
    Journal(folder).add(Trial(rows[0].case, (), 0, 1.0), Result())
    file.write_text(RING)
    assert check_files(rows, folder) == []
    file.write_text(PATH)
    with pytest.raises(UserError, match=r"edit of input\.txt: .* new tuning"):
        check_files(rows, folder)
    (folder / FILE).unlink()  # as in a tuning of an earlier release
    assert check_files(rows, folder) == []
