"""Detects damaged files in caches, as after a power cut or an interrupted copy.

A file's seal is a hidden file beside it, with its size and a checksum. Only the ends of a large file are summed, so a
check takes milliseconds.
"""

import os
import zlib
from contextlib import suppress
from pathlib import Path
from uuid import uuid4

END_BYTES = 1 << 22  # how much of each end of a file is summed


def seal_file(path: Path) -> None:
    """Record the size and the checksum of a complete file. In a folder that cannot be written, do nothing."""
    unfinished = path.with_name(f".unfinished-{uuid4().hex}")
    with suppress(OSError):
        try:
            unfinished.write_bytes(_compute_seal(path))
            unfinished.replace(_locate_seal(path))
        finally:
            unfinished.unlink(missing_ok=True)


def has_seal(path: Path) -> bool:
    """Return whether a file was sealed."""
    return _locate_seal(path).is_file()


def is_intact(path: Path) -> bool:
    """Return whether a file exists, has a seal, and still matches it."""
    try:
        return _locate_seal(path).read_bytes() == _compute_seal(path)
    except OSError:
        return False


def is_cut_off(path: Path) -> bool:
    """Return whether a file is shorter than it was when it was sealed."""
    try:
        return path.stat().st_size < int(_locate_seal(path).read_bytes().partition(b" ")[0])
    except OSError, ValueError:
        return False


def _locate_seal(path: Path) -> Path:
    return path.with_name(f".seal-{path.name}")


def _compute_seal(path: Path) -> bytes:
    with path.open("rb") as file:
        size = os.fstat(file.fileno()).st_size
        checksum = zlib.crc32(file.read(END_BYTES))
        file.seek(max(file.tell(), size - END_BYTES))
        checksum = zlib.crc32(file.read(END_BYTES), checksum)
    return f"{size} {checksum}\n".encode()
