"""Lets the processes of a pool do a piece of work once: the first to claim it works, and the others wait."""

import fcntl
import zlib
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from tempfile import TemporaryFile

_descriptor = ContextVar[int | None]("descriptor", default=None)  # each claim locks one byte of this file


@contextmanager
def share_claims() -> Iterator[None]:
    """Let the processes that are forked in this block see each other's claims."""
    with TemporaryFile() as file:
        token = _descriptor.set(file.fileno())
        try:
            yield
        finally:
            _descriptor.reset(token)


def are_claims_shared() -> bool:
    """Return whether this process works beside others of a pool."""
    return _descriptor.get() is not None


@contextmanager
def claim(key: str) -> Iterator[None]:
    """Wait until no other process of the pool has claimed a key, and hold the claim for this block."""
    descriptor = _descriptor.get()
    if descriptor is None:
        yield
        return
    offset = zlib.crc32(key.encode())
    fcntl.lockf(descriptor, fcntl.LOCK_EX, 1, offset)
    try:
        yield
    finally:
        fcntl.lockf(descriptor, fcntl.LOCK_UN, 1, offset)
