"""A preset's test file belongs to its own training file."""

import gzip

import pytest
from composed import unchecked


@pytest.mark.parametrize(
    ("typed", "test_path"),
    [
        ([], "a9a.t"),
        (["problem.path=a9a"], "a9a.t"),
        (["problem.path=./a9a"], "a9a.t"),
        (["problem.path=a9a.gz"], "a9a.t"),
        (["problem.path=mine.txt"], None),
        (["problem.path=mine.txt", "problem.test_path=a9a.t"], "a9a.t"),
    ],
)
def test_another_training_file_is_tested_on_the_presets_file_only_on_request(typed, test_path, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    for name in ("a9a", "a9a.t", "mine.txt"):
        (tmp_path / name).write_text("+1 1:1\n-1 2:1\n" * 10)
    (tmp_path / "a9a.gz").write_bytes(gzip.compress((tmp_path / "a9a").read_bytes()))
    setup = unchecked("problem=a9a", "algorithm=sgd", "hardware=sim_numa2", *typed)
    assert setup.problem.test_path == test_path
    assert setup.problem.num_samples == (20 if test_path else 18)
