"""Hashes a large file once. The hash is kept in the user's cache, under the file's place, size and times of change."""

import hashlib
import os
import time
from contextlib import suppress
from pathlib import Path

from harness.data_files.cache_folder import cache
from harness.data_files.phases import report_phase
from harness.environment.claims import claim
from harness.environment.whole_files import replace_text

SETTLED_S = 2.0  # a file changed more recently may change again with the same time stamp
_LEAST_BYTES = 1 << 20  # a smaller file is hashed in a millisecond
_LONG_BYTES = 1 << 30  # a larger file takes seconds
_DIGITS = 64


def hash_file(path: str) -> str:
    """Return the SHA-256 of a file.

    Raises:
        OSError: if the file cannot be read.
    """
    status = os.stat(path)
    if status.st_size < _LEAST_BYTES or time.time() - status.st_ctime < SETTLED_S:
        return _read_and_hash(path)
    entry = _locate_entry(path)
    with claim(str(entry)):  # a job beside this one may be reading the file
        with suppress(OSError, ValueError):  # the cache has no entry, or a damaged one
            if len(kept := entry.read_text("ascii")) == _DIGITS:
                return kept
        with report_phase(f"hashing {Path(path).name}, once", is_long=status.st_size >= _LONG_BYTES):
            digits = _read_and_hash(path)
        if _locate_entry(path) == entry:  # the file has not changed meanwhile
            with suppress(OSError):  # without disk space or permission, the file is read again next time
                entry.parent.mkdir(parents=True, exist_ok=True)
                replace_text(entry, digits)
        return digits


def _locate_entry(path: str) -> Path:
    status = os.stat(path)
    identity = os.path.realpath(path), status.st_ino, status.st_size, status.st_mtime_ns, status.st_ctime_ns
    return cache() / "hashes" / hashlib.sha256(repr(identity).encode()).hexdigest()[:24]


def _read_and_hash(path: str) -> str:
    with open(path, "rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()
