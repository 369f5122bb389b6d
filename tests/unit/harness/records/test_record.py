import resource
from contextlib import contextmanager

import numpy as np
import pytest

from harness.errors import UserError
from harness.records.manifest import RunInfo, manifest
from harness.records.outcome import Outcome
from harness.records.record import Record

MANIFEST = manifest(RunInfo("ab12", "name", "real", "wall", 1, 0, "p", "q", None, [], {"seed": 0}), [])


@pytest.fixture
def record(tmp_path):
    record = Record(tmp_path / "runs" / "one")
    record.start(MANIFEST)
    return record


@contextmanager
def full_disk(limit_bytes):
    soft, hard = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (limit_bytes, hard))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, (soft, hard))


def test_a_started_run_is_recorded_as_running(record):
    assert record.manifest() == MANIFEST
    assert record.summary() == {
        "run/id": "ab12",
        "run/name": "name",
        "run/kind": "real",
        "run/status": "running",
        "time/clock": "wall",
    }
    assert record.rows() == []


def test_rows_and_summary_are_read_back_as_written(record):
    rows = [{"progress/sample": i, "train/loss": 0.1 * i} for i in range(3)]
    for row in rows:
        record.append(row)
    record.append({"train/loss": np.float64(0.3)})
    record.finish({"train/loss": 0.3, "target/reached": False}, "finished")
    assert record.rows() == [*rows, {"train/loss": 0.3}]
    summary = record.summary()
    assert (summary["run/status"], summary["train/loss"], summary["target/reached"]) == ("finished", 0.3, False)
    assert "run/error" not in summary


def test_the_reason_for_a_failure_is_recorded(record):
    record.finish({}, "failed", "worker 1 was killed")
    assert record.summary()["run/error"] == "worker 1 was killed"


def test_the_reason_for_a_refusal_is_recorded(tmp_path):
    record = Record(tmp_path / "runs" / "one")
    record.refuse({"seed": -1}, "seed must be >= 0, got -1")
    assert record.summary() == {"run/status": "failed", "run/error": "seed must be >= 0, got -1"}
    assert record.manifest() == {"config": {"seed": -1}}


def test_later_facts_are_added_to_the_manifest(record):
    record.amend({"facts": {"pinned": [0, 1]}})
    assert record.manifest() == {**MANIFEST, "facts": {"pinned": [0, 1]}}


def test_no_partial_files_are_left(record):
    record.finish({}, "finished")
    assert sorted(path.name for path in record.directory.iterdir()) == ["manifest.json", "summary.json"]


def test_a_second_run_in_the_same_directory_is_refused(record):
    with pytest.raises(UserError, match=r"hydra\.run\.dir.*runs/one"):
        record.start(MANIFEST)


def test_a_truncated_history_line_is_skipped(record):
    record.append({"a": 1})
    with (record.directory / "history.jsonl").open("a") as file:
        file.write('{"a": 2')
    assert record.rows() == [{"a": 1}]


def test_a_full_disk_damages_nothing_that_was_written(record):
    record.append({"a": "x" * 100})
    record.finish({"a": 1}, "finished")
    with full_disk(150):
        with pytest.raises(UserError, match=r"history.jsonl"):
            record.append({"a": "y" * 100})
        with pytest.raises(UserError, match=r"summary.json"):
            record.finish({"a": "z" * 1000}, "failed")
    assert record.rows() == [{"a": "x" * 100}]
    assert record.summary()["a"] == 1
    assert len(list(record.directory.iterdir())) == 3
    record.append({"a": 3})
    assert len(record.rows()) == 2


def test_a_directory_that_cannot_be_made_is_named(tmp_path):
    (tmp_path / "file").write_text("")
    with pytest.raises(UserError, match=r"file/run.*runs_dir"):
        Record(tmp_path / "file" / "run").start(MANIFEST)


@pytest.mark.parametrize("content", [None, '{"a":', "[]"])
def test_a_summary_that_cannot_be_read_is_named(record, content):
    path = record.directory / "summary.json"
    path.unlink()
    if content is not None:
        path.write_text(content)
    with pytest.raises(UserError, match=r"summary.json"):
        record.summary()


def test_a_history_that_cannot_be_read_is_named(record):
    (record.directory / "history.jsonl").write_text("{}\nnonsense\n")
    with pytest.raises(UserError, match=r"history.jsonl"):
        record.rows()


def test_an_outcome_adds_its_tags_and_notices_to_those_of_the_start(tmp_path):
    record = Record(tmp_path)
    record.start(MANIFEST | {"tags": ["fake"], "notices": ["early"]})
    Outcome([], {}, {}, ["fake", "late"], KeyboardInterrupt(), notices=["late"]).keep(record)
    assert (record.manifest()["tags"], record.manifest()["notices"]) == (["fake", "late"], ["early", "late"])
    assert record.summary()["run/status"] == "interrupted"
