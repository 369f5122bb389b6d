"""A newer or damaged file is refused in a sentence that names it."""

import json
import logging
import re

import pytest
from run_folders import write_run

from harness.commands.run.resume import continued
from harness.commands.tune import folder as tuning
from harness.compare.reading.runs import read_runs
from harness.errors import UserError
from harness.records.baselines import read_baselines
from harness.records.record import Record, has_run


def change_file(path, **changes):
    path.write_text(json.dumps(json.loads(path.read_text()) | changes))


@pytest.mark.parametrize(
    ("changes", "reason"),
    [
        ({"format": 99}, "has format 99, .*install a newer release"),
        ({"format": "new"}, "format is no number"),
        ({"tags": None}, "has no tags"),
        ({"config": {"hardware": 7, "algorithm": []}}, "settings are damaged"),
    ],
)
def test_a_newer_or_damaged_manifest_is_refused(tmp_path, changes, reason):
    folder = write_run(tmp_path / "run")
    change_file(folder / "manifest.json", **changes)
    with pytest.raises(UserError, match=f"manifest.json .*{reason}"):
        continued([f"resume={folder}"])
    runs, (skipped,) = read_runs([folder])
    assert not runs and re.search(reason, skipped.reason)
    assert has_run(folder)  # so no job of a sweep overwrites it


def test_the_summary_of_a_newer_run_is_refused_too(tmp_path):
    change_file(write_run(tmp_path / "run") / "manifest.json", format=99)
    with pytest.raises(UserError, match="has format 99"):
        Record(tmp_path / "run").summary()


@pytest.mark.parametrize(("text", "reason"), [('{"format": 99}', "has format 99"), ('{"argum', "cannot be read")])
def test_a_newer_or_damaged_sweep_or_tuning_is_refused(tmp_path, text, reason):
    for name, resume in (
        ("sweep.json", lambda word: continued(["-m", word])),
        ("arguments.json", lambda word: tuning.continued([word])),
    ):
        (tmp_path / name).write_text(text)
        with pytest.raises(UserError, match=f"{name} {reason}"):
            resume(f"resume={tmp_path}")


@pytest.mark.parametrize(
    "text", ["", "[]", '{"runs": {"baseline": {"curve": 1}}}', '{"runs": {"alone": {"rows": []}}}']
)
def test_a_damaged_file_of_baselines_is_named_once(tmp_path, caplog, text):
    path = tmp_path / "baselines.json"
    with caplog.at_level(logging.WARNING):
        assert read_baselines(path) == {} and not caplog.messages
        path.write_text(text)
        assert read_baselines(path) == read_baselines(path) == {}
    (message,) = caplog.messages
    assert str(path) in message
