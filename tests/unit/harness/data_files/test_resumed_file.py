"""A cache that a killed process has left half written is continued, and nothing of it is left over."""

import os
import threading

import pytest

from harness.data_files import resumed_file
from harness.data_files.resumed_file import complete_file

WHOLE = b"".join(bytes([number]) * 3 for number in range(6))


@pytest.fixture(autouse=True)
def record_each_part(monkeypatch):
    monkeypatch.setattr(resumed_file, "SAVE_S", 0.0)


def parts(called, ending=None):
    def part(number):
        if number == 4 and ending:
            raise ending
        called.append(number)
        return bytes([number]) * 3

    return [lambda number=number: part(number) for number in range(6)]


@pytest.mark.parametrize(
    ("name", "content", "again"),
    [
        (".partial-file", WHOLE[:12] + b"torn" * 9, [4, 5]),
        (".partial-file", WHOLE[:5], [*range(6)]),
        (".progress-file", b"4 1", [*range(6)]),
    ],
)
def test_an_interrupted_file_is_completed_without_recomputing_its_recorded_parts(tmp_path, name, content, again):
    with pytest.raises(KeyboardInterrupt):
        complete_file(tmp_path / "file", parts([], KeyboardInterrupt))
    assert not (tmp_path / "file").exists()
    (tmp_path / name).write_bytes(content)
    complete_file(tmp_path / "file", parts(called := []))
    assert (called, (tmp_path / "file").read_bytes(), os.listdir(tmp_path)) == (again, WHOLE, ["file"])


def test_an_error_leaves_no_file_behind(tmp_path):
    with pytest.raises(ValueError):
        complete_file(tmp_path / "file", parts([], ValueError))
    assert not os.listdir(tmp_path)


@pytest.mark.parametrize(("most_bytes", "needed"), [(0, []), (3, [0]), (4, [0, 1])])
def test_no_part_beyond_the_limit_is_computed(tmp_path, most_bytes, needed):
    complete_file(tmp_path / "file", parts(called := []), most_bytes)
    assert (called, (tmp_path / "file").read_bytes()) == (needed, WHOLE[:most_bytes])


def test_the_ranks_of_a_host_compute_a_shared_file_once(tmp_path):
    called = []
    ranks = [threading.Thread(target=complete_file, args=(tmp_path / "file", parts(called))) for _ in range(4)]
    for step in (threading.Thread.start, threading.Thread.join):
        [*map(step, ranks)]
    assert (called, (tmp_path / "file").read_bytes(), os.listdir(tmp_path)) == ([*range(6)], WHOLE, ["file"])
