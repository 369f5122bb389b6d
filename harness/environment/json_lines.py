"""Appends to and reads Twinclock's own files of JSON Lines, which stay usable however their writers end.

A line counts once its newline is written. A kill or a crash can tear the last line. Readers ignore such a line, and the
next writer begins a new one. From then on the torn line is a damaged line, which readers leave out and report.
"""

import fcntl
import json
import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, NamedTuple


class WholeLines(NamedTuple):
    """The whole lines of a file.

    Attributes:
        entries: the parsed lines, without blank and damaged ones.
        damaged: the numbers of the lines that could not be parsed, from 1.
        length_bytes: the length of all whole lines.
    """

    entries: list[Any]
    damaged: list[int]
    length_bytes: int


def append_line(path: Path, text: str) -> None:
    """Append a JSON text to a file, to which other processes may append at the same time.

    Raises:
        OSError: if the file cannot be written.
    """
    with path.open("a+b", buffering=0) as file, _lock_file(file.fileno()):
        end = file.seek(0, os.SEEK_END)
        is_torn = end > 0 and os.pread(file.fileno(), 1, end - 1) != b"\n"
        write_line(file.fileno(), "\n" + text if is_torn else text)


def write_line(descriptor: int, text: str) -> None:
    """Append a JSON text to a file that is open for appending. This takes one system call, and no lock.

    Raises:
        OSError: if the file cannot be written. If the disk is full, no part of the line is left.
    """
    line = (text + "\n").encode()
    written = os.write(descriptor, line)
    try:
        while written < len(line):  # after a partial write, the next write raises the error
            written += os.write(descriptor, line[written:])
    except OSError:
        os.ftruncate(descriptor, os.lseek(descriptor, 0, os.SEEK_CUR) - written)
        raise


def read_lines(path: Path, parse: Callable[[bytes], Any] = json.loads, start_bytes: int = 0) -> WholeLines:
    """Parse a file from an offset on, as `parse_lines` does. A file that does not exist has no lines."""
    if not path.exists():
        return WholeLines(entries=[], damaged=[], length_bytes=0)
    with path.open("rb") as file:
        file.seek(start_bytes)
        return parse_lines(file.read(), parse)


def parse_lines(content: bytes, parse: Callable[[bytes], Any] = json.loads) -> WholeLines:
    """Parse each whole line. A line is damaged if `parse` raises a ValueError, a TypeError or a KeyError."""
    *whole, torn = content.split(b"\n")
    entries = []
    damaged = []
    for number, line in enumerate(whole, 1):
        try:
            entries.append(parse(line))
        except ValueError, TypeError, KeyError:
            if line.strip():
                damaged.append(number)
    return WholeLines(entries, damaged, length_bytes=len(content) - len(torn))


@contextmanager
def _lock_file(descriptor: int) -> Iterator[None]:
    """Lock a file for a block. Some network file systems have no locks, and lines may be damaged there."""
    try:
        with suppress(OSError):
            fcntl.flock(descriptor, fcntl.LOCK_EX)
        yield
    finally:
        with suppress(OSError):  # closing would keep the lock if another thread has forked meanwhile
            fcntl.flock(descriptor, fcntl.LOCK_UN)
