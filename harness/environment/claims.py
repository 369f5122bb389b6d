"""Lets the processes of a pool do a piece of work once: the first to claim it works, and the others wait.

A claim locks one byte of a file that the processes share, so it ends when its process dies. The file's content lists
the work that is done. The jobs of a launcher count as a pool. Outside a pool, a claim has no effect.
"""

import fcntl
import os
import zlib
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

_PROCESS_OFFSET = 2**32  # the bytes below belong to keys, and those above to process ids
_descriptor: int | None = None  # global, since a lock belongs to the whole process


def share_claims(descriptor: int) -> None:
    """Let this process see the claims of all others that use a file, which is open for reading and appending."""
    global _descriptor
    _descriptor = descriptor


@contextmanager
def share_claims_in(path: Path) -> Iterator[None]:
    """Share the claims in a file within this block. On a file system without locks, each process works for itself."""
    global _descriptor
    with path.open("a+", encoding="utf-8") as file:
        with suppress(OSError):
            fcntl.lockf(file, fcntl.LOCK_SH | fcntl.LOCK_NB, 1, _PROCESS_OFFSET)  # test the locks on pid 0's free byte
            _descriptor = file.fileno()
        try:
            yield
        finally:
            _descriptor = None


def are_claims_shared() -> bool:
    """Return whether this process works beside others of a pool."""
    return _descriptor is not None


@contextmanager
def claim(key: str) -> Iterator[None]:
    """Wait until no other process of the pool has claimed a key, and hold the claim for this block."""
    with _lock_byte(zlib.crc32(key.encode())):
        yield


def mark_done(key: str) -> None:
    """Record for all processes of the pool that a piece of work is done. The key is one word."""
    if _descriptor is not None:
        os.write(_descriptor, f"{key} ".encode())


def is_done(key: str) -> bool:
    """Return whether any process of the pool has called `mark_done` with a key."""
    if _descriptor is None:
        return False
    return key.encode() in os.pread(_descriptor, os.fstat(_descriptor).st_size, 0).split()


@contextmanager
def forbid_preemption() -> Iterator[None]:
    """Keep the pool from killing this process for its memory, in a block that may leave a half-written file."""
    with _lock_byte(_PROCESS_OFFSET + os.getpid()):
        yield


@contextmanager
def try_preemption(descriptor: int, pid: int) -> Iterator[bool]:
    """Yield whether a process is outside `forbid_preemption`. If so, it stays outside until this block ends."""
    try:
        fcntl.lockf(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB, 1, _PROCESS_OFFSET + pid)
    except BlockingIOError, PermissionError:  # POSIX allows both
        yield False
        return
    try:
        yield True
    finally:
        fcntl.lockf(descriptor, fcntl.LOCK_UN, 1, _PROCESS_OFFSET + pid)


@contextmanager
def _lock_byte(offset: int) -> Iterator[None]:
    if _descriptor is None:
        yield
        return
    fcntl.lockf(_descriptor, fcntl.LOCK_EX, 1, offset)
    try:
        yield
    finally:
        fcntl.lockf(_descriptor, fcntl.LOCK_UN, 1, offset)
