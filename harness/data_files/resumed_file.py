"""Writes a file whose parts are slow to compute, so that the next process can continue where a killed one stopped.

The parts must be the same each time. Then it does no harm if locks do not reach other hosts: two writers put equal
bytes in equal places.
"""

import fcntl
import os
import time
from collections.abc import Callable, Iterable
from contextlib import suppress
from itertools import islice
from pathlib import Path
from typing import BinaryIO

SAVE_S = 5.0  # the time between two records of the progress

Part = Callable[[], bytes]


def complete_file(path: Path, parts: Iterable[Part], most_bytes: int | None = None) -> None:
    """Write a file unless it exists. It is renamed into place when complete; other writers wait meanwhile.

    Args:
        parts: functions that each return a part's bytes. Parts that an earlier process has written are skipped.
        most_bytes: the size at which the file ends; None for all parts.
    """
    if path.is_file():
        return
    path.parent.mkdir(parents=True, exist_ok=True)
    partial, progress = (path.with_name(f".{name}-{path.name}") for name in ("partial", "progress"))
    with open(os.open(partial, os.O_RDWR | os.O_CREAT, 0o666), "r+b") as file:
        with suppress(OSError):  # some network file systems have no locks
            fcntl.flock(file, fcntl.LOCK_EX)
        try:
            if not path.is_file():  # another writer may have finished while this one waited for the lock
                _write(file, progress, parts, most_bytes)
            if not path.is_file():  # or, without a lock, while this one wrote
                partial.replace(path)
        except Exception:  # the next process would fail at the same place; an interrupt keeps the files
            _remove(progress, partial)
            raise
        _remove(progress, partial)


def _write(file: BinaryIO, progress: Path, parts: Iterable[Part], most_bytes: int | None) -> None:
    count, size = _read_progress(progress, os.fstat(file.fileno()).st_size)  # the parts and bytes written so far
    file.seek(size)
    due_s = time.monotonic() + SAVE_S
    missing_parts = islice(parts, count, None) if size != most_bytes else ()
    for part in missing_parts:
        content = part()
        count = count + 1
        size = size + file.write(content if most_bytes is None else content[: most_bytes - size])
        if size == most_bytes:
            break
        if time.monotonic() >= due_s:
            _flush_to_disk(file)
            progress.write_text(f"{count} {size}\n", encoding="utf-8")
            due_s = time.monotonic() + SAVE_S
    file.truncate(size)
    _flush_to_disk(file)


def _read_progress(progress: Path, size: int) -> tuple[int, int]:
    """Return how many parts and bytes of a file of this size are known to be on disk."""
    with suppress(OSError, ValueError):
        text = progress.read_text(encoding="utf-8")
        count, written = map(int, text.split())
        if text.endswith("\n") and written <= size:
            return count, written
    _remove(progress)
    return 0, 0


def _flush_to_disk(file: BinaryIO) -> None:
    file.flush()
    os.fsync(file.fileno())


def _remove(*paths: Path) -> None:
    for path in paths:
        path.unlink(missing_ok=True)
