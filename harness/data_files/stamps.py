"""Stamps of files and folders: short strings that change when the content may have changed."""

import glob
import hashlib
import os
from collections.abc import Iterable, Iterator
from itertools import islice
from pathlib import Path
from stat import S_ISREG

HASHED_BYTES = 4 << 20  # larger files are stamped without being read
MOST_FILES = 200_000  # a folder with more files gets no stamp
UNKNOWN = "?"
_SKIPPED = {"__pycache__", ".git"}


def stamp(path: Path) -> str:
    """Return a small file's content hash, or a large file's size and time stamps; "" if there is no file."""
    try:
        if not path.is_file():
            return ""
        status = path.stat()
        return status_stamp(status) if status.st_size > HASHED_BYTES else hashlib.sha256(path.read_bytes()).hexdigest()
    except OSError:
        return ""


def status_stamp(status: os.stat_result) -> str:
    """Return a file's size and time stamps. Unlike the modification time, no program can set the change time back."""
    return f"{status.st_size} {status.st_mtime_ns} {status.st_ctime_ns}"


def joined(stamps: Iterable[str]) -> str:
    """Combine several stamps into one."""
    found = hashlib.sha256()
    for each in stamps:
        found.update(os.fsencode(each) + b"\0")
    return found.hexdigest()[:24]


def file_stamp(path: str) -> str:
    """Return the `stamp` of a Python file, and the `status_stamp` of any other, without reading it."""
    if path.endswith(".py"):
        return stamp(Path(path))
    try:
        status = os.stat(path)
    except OSError:
        return ""
    return status_stamp(status) if S_ISREG(status.st_mode) else ""


def listing_stamp(folder: str) -> str:
    """Return a stamp of the names in a folder and of the files directly in it."""
    try:
        names = sorted({*os.listdir(folder)} - _SKIPPED)
    except OSError:
        return ""
    return joined(f"{name} {file_stamp(os.path.join(folder, name))}" for name in names)


def tree_stamp(pattern: str, skipped: str) -> str:
    """Return a stamp of all files at or below a path or pattern, except in one folder; `UNKNOWN` for too many."""
    roots = [pattern] if os.path.exists(pattern) else sorted(glob.glob(pattern))
    files = [*islice((file for root in roots for file in _files(root, skipped)), MOST_FILES + 1)]
    return UNKNOWN if len(files) > MOST_FILES else joined(f"{file} {file_stamp(file)}" for file in sorted(files))


def _files(root: str, skipped: str) -> Iterator[str]:
    yield root
    visited = {os.path.realpath(skipped)}
    for folder, folders, names in os.walk(root, followlinks=True):
        is_new = (real := os.path.realpath(folder)) not in visited and "pyvenv.cfg" not in names
        visited.add(real)
        folders[:] = sorted({*folders} - _SKIPPED) if is_new else []
        yield from (os.path.join(folder, name) for name in names if is_new)
