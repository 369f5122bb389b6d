"""What was parsed is kept for the next time, and never stands in the way of what is there now."""

import os
from types import SimpleNamespace

import numpy as np
import pytest

from harness.data_files import kept as module
from harness.data_files.kept import kept

NUMBERS = {"a": np.arange(3), "b": np.array([0.5])}


@pytest.fixture
def path(tmp_path, monkeypatch):
    """A file whose parsed arrays, however small and new, are worth keeping."""
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    monkeypatch.setattr(module, "_LEAST_BYTES", 0)
    monkeypatch.setattr(module, "SETTLED_S", -1.0)
    path = tmp_path / "data"
    path.write_text("3")
    return path


def entries(path):
    folder = path.parent / "cache/twinclock/parsed"
    return [*folder.iterdir()] if folder.exists() else []


def parse(path):
    return {name: array.copy() for name, array in NUMBERS.items()}


def never(path):
    raise AssertionError("this was parsed before")


def test_a_file_is_parsed_once(path):
    for parser in (parse, never):
        arrays = kept(path, "numbers", parser)
        assert {name: array.tolist() for name, array in arrays.items()} == {"a": [0, 1, 2], "b": [0.5]}
        arrays["a"][:] = 7  # a run may change its copy
    assert arrays["a"].dtype == NUMBERS["a"].dtype and type(arrays["a"]) is np.ndarray
    assert len(entries(path)) == 1


def test_changed_contents_and_other_formats_are_parsed_again(path):
    kept(path, "numbers", parse)
    with pytest.raises(AssertionError):
        kept(path, "words", never)
    stat = path.stat()
    while path.stat().st_ctime_ns == stat.st_ctime_ns:  # clocks of file systems tick some times in a hundredth
        path.write_text("4")
    os.utime(path, ns=(stat.st_atime_ns, stat.st_mtime_ns))  # as `cp -p` and `rsync` do
    with pytest.raises(AssertionError):
        kept(path, "numbers", never)


def test_a_file_that_may_still_be_written_is_not_cached(path, monkeypatch):
    monkeypatch.setattr(module, "SETTLED_S", 1e6)
    kept(path, "numbers", parse)
    assert not entries(path)


def test_a_file_that_changes_during_parsing_is_not_cached(path):
    def slow(path):
        path.write_text("33")
        return parse(path)

    kept(path, "numbers", slow)
    assert not entries(path)


def test_an_unwritable_cache_does_not_stop_the_reading(path):
    (path.parent / "cache").write_text("no folder")
    assert kept(path, "numbers", parse)["a"].tolist() == [0, 1, 2]


def test_nothing_is_cached_on_a_nearly_full_disk(path, monkeypatch):
    size = sum(array.nbytes for array in NUMBERS.values())
    for free, count in ((4 * size - 1, 0), (4 * size, 1)):
        monkeypatch.setattr(module.shutil, "disk_usage", lambda _, free=free: SimpleNamespace(free=free))
        kept(path, "numbers", parse)
        assert len(entries(path)) == count


def test_a_full_disk_leaves_no_partial_cache_entry(path, monkeypatch):
    def save(file, array):
        file.write_bytes(b"half")
        raise OSError(28, "No space left on device")

    monkeypatch.setattr(np, "save", save)
    assert kept(path, "numbers", parse)["a"].tolist() == [0, 1, 2]
    assert not entries(path)


def test_a_damaged_entry_is_parsed_again(path):
    kept(path, "numbers", parse)
    (entry,) = entries(path)
    (entry / "a.npy").write_bytes((entry / "a.npy").read_bytes()[:-1])
    assert kept(path, "numbers", parse)["a"].tolist() == [0, 1, 2]


@pytest.mark.parametrize("damage", ["flipped bit", "lost array", "lost checksum", "empty file"])
def test_a_damaged_entry_is_never_used_and_is_replaced(path, damage):
    kept(path, "numbers", parse)
    (entry,) = entries(path)
    content = (entry / "a.npy").read_bytes()
    if damage.startswith("lost"):
        (entry / ("a.npy" if damage == "lost array" else "crc32")).unlink()
    else:
        (entry / "a.npy").write_bytes(content[:-1] + b"\x01" if damage == "flipped bit" else b"")
    for parser in (parse, never):
        assert kept(path, "numbers", parser)["a"].tolist() == [0, 1, 2]


def test_a_second_writer_keeps_the_first_entry(path):
    def together(path):
        kept(path, "numbers", parse)  # another process
        return parse(path)

    assert kept(path, "numbers", together)["a"].tolist() == [0, 1, 2]
    assert len(entries(path)) == 1


def test_least_recently_used_entries_are_evicted(path, monkeypatch):
    for name in ("old", "used", "new"):
        (path.parent / name).write_text(name)
        kept(path.parent / name, "numbers", parse)
        for entry in entries(path):
            os.utime(entry, (0, entry.stat().st_mtime - 100))
    size = sum(file.stat().st_size for file in entries(path)[0].iterdir())
    kept(path.parent / "used", "numbers", never)
    monkeypatch.setattr(module, "_MOST_BYTES", 3 * size)
    kept(path, "numbers", parse)
    for name in ("used", "new"):
        kept(path.parent / name, "numbers", never)
    with pytest.raises(AssertionError):
        kept(path.parent / "old", "numbers", never)
