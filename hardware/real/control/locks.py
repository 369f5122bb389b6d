"""The locks of a run (`Worker.lock`), for threads and for processes.

A wait of more than hardware.timeout_s ends the run, since the holder may be waiting for something that never happens.
"""

import errno
import fcntl
import os
import struct
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from hashlib import blake2b
from typing import Protocol

from hardware.real.cores.segment import Segment
from hardware.real.timing.waits import Waits
from hardware.timeline import LOCK
from harness.environment.system import is_linux
from harness.errors import WorkerFailed

LOOK_S = 0.05  # how often a waiting thread checks whether the run is over
WATCH_S = 0.25  # how often waits are checked against the time-out
RETRY_S = 0.001  # the pause after the kernel has refused a wait
OFFSET_BYTES = 7  # bytes of the hash of a lock's name; two locks with equal hashes would merely exclude each other


class NamedLocks(Protocol):
    """Locks that are identified by name."""

    def try_acquire(self, name: str) -> bool:
        """Take the lock if it is free; return whether it was taken."""

    def acquire(self, name: str, who: str) -> None:
        """Wait for the lock, and take it."""

    def release(self, name: str) -> None:
        """Release the lock, in the thread that took it."""


@contextmanager
def held(locks: NamedLocks, name: str, who: str, waits: Waits) -> Iterator[None]:
    """Hold a lock in this thread until the context ends.

    Args:
        who: the name of the waiting worker, for errors.
        waits: records the wait, if there is one.
    """
    if not locks.try_acquire(name):
        with waits.recorded(LOCK):
            locks.acquire(name, who)
    try:
        yield
    finally:
        locks.release(name)


class LocalLocks:
    """Locks for the threads of one process.

    Args:
        timeout_s: the longest wait.
        look: called regularly while waiting; raises when the run is over.
    """

    def __init__(self, timeout_s: float, look: Callable[[], None]) -> None:
        self._timeout_s = timeout_s
        self._look = look
        self._locks: dict[str, threading.Lock] = {}

    def try_acquire(self, name: str) -> bool:
        """Take the lock if it is free; return whether it was taken."""
        return self._locks.setdefault(name, threading.Lock()).acquire(blocking=False)

    def acquire(self, name: str, who: str) -> None:
        """Wait for the lock, and take it. Raise `WorkerFailed` if the wait exceeds the timeout."""
        deadline_s = time.perf_counter() + self._timeout_s
        while not self._locks[name].acquire(timeout=LOOK_S):
            self._look()
            if time.perf_counter() > deadline_s:
                raise _lock_timed_out(who, name, self._timeout_s)

    def release(self, name: str) -> None:
        """Release the lock."""
        self._locks[name].release()


class SharedLocks:
    """Locks for processes and their threads: bytes of a file, which the kernel releases if the holder is killed.

    Args:
        segment: a file that all processes have in common, whose content does not matter.
        timeout_s: the longest wait.
        tell: called from a watchdog thread when a wait exceeds `timeout_s`, since the waiting thread sleeps in the
            kernel.
    """

    def __init__(self, segment: Segment, timeout_s: float, tell: Callable[[WorkerFailed], None]) -> None:
        self._timeout_s = timeout_s
        self._tell = tell
        self._bytes = _ThreadsBytes(segment) if is_linux() else _ProcessBytes(segment)  # locks single bytes of the file
        # by thread: the start of its wait, the worker's name, the lock's name
        self._waiting: dict[int, tuple[float, str, str]] = {}
        self._watching = threading.Lock()  # the first wait takes it for good, so that only one watchdog thread starts

    def try_acquire(self, name: str) -> bool:
        """Take the lock if it is free; return whether it was taken."""
        try:
            self._bytes.lock(_find_offset(name), waits=False)
        except BlockingIOError:
            return False
        return True

    def acquire(self, name: str, who: str) -> None:
        """Wait for the lock, and take it."""
        self._waiting[threading.get_ident()] = time.perf_counter(), who, name
        if self._watching.acquire(blocking=False):
            threading.Thread(target=self._watch, name="watch over locks", daemon=True).start()
        try:
            self._bytes.lock(_find_offset(name), waits=True)
        finally:
            del self._waiting[threading.get_ident()]

    def release(self, name: str) -> None:
        """Release the lock."""
        self._bytes.unlock(_find_offset(name))

    def _watch(self) -> None:
        """Report waits that exceed the timeout. This watchdog starts with the first wait."""
        while True:
            time.sleep(WATCH_S)
            for since_s, who, name in list(self._waiting.values()):
                if time.perf_counter() > since_s + self._timeout_s:
                    self._tell(_lock_timed_out(who, name, self._timeout_s))
                    return


class _ThreadsBytes(threading.local):
    """Linux's locks on bytes, which belong to an open file (F_OFD_SETLK, fcntl(2)). Each thread opens the file anew."""

    def __init__(self, segment: Segment) -> None:
        self._file = segment.reopen()

    def lock(self, offset: int, waits: bool) -> None:
        """Lock a byte. If it is taken, wait or raise `BlockingIOError`."""
        self._call(fcntl.F_OFD_SETLKW if waits else fcntl.F_OFD_SETLK, fcntl.F_WRLCK, offset)

    def unlock(self, offset: int) -> None:
        self._call(fcntl.F_OFD_SETLK, fcntl.F_UNLCK, offset)

    def _call(self, command: int, kind: int, offset: int) -> None:
        flock = struct.pack("hhqqi", kind, os.SEEK_SET, offset, 1, 0)  # struct flock of 64-bit Linux
        fcntl.fcntl(self._file.fd, command, flock)


class _ProcessBytes:
    """POSIX locks on bytes, for other systems than Linux. They belong to a process, so each has a thread lock too."""

    def __init__(self, segment: Segment) -> None:
        self._file = segment
        self._threads: dict[int, threading.Lock] = {}

    def lock(self, offset: int, waits: bool) -> None:
        """Lock a byte. If it is taken, wait or raise `BlockingIOError`."""
        if not self._threads.setdefault(offset, threading.Lock()).acquire(blocking=waits):
            raise BlockingIOError
        try:
            self._lock_for_process(offset, waits)
        except BaseException:
            self._threads[offset].release()
            raise

    def unlock(self, offset: int) -> None:
        fcntl.lockf(self._file.fd, fcntl.LOCK_UN, 1, offset)
        self._threads[offset].release()

    def _lock_for_process(self, offset: int, waits: bool) -> None:
        while True:
            try:
                fcntl.lockf(self._file.fd, fcntl.LOCK_EX if waits else fcntl.LOCK_EX | fcntl.LOCK_NB, 1, offset)
                return
            except OSError as error:
                # The kernel sees a deadlock if two processes wait for each other, even if other threads hold the
                # locks and will release them. A true deadlock ends at the time-out.
                if error.errno != errno.EDEADLK:
                    raise
            time.sleep(RETRY_S)


def _find_offset(name: str) -> int:
    """Return the offset of the byte that stands for a lock: a hash of its name, which is equal in all processes."""
    return int.from_bytes(blake2b(name.encode(), digest_size=OFFSET_BYTES).digest(), "little")


def _lock_timed_out(who: str, name: str, timeout_s: float) -> WorkerFailed:
    return WorkerFailed(f"{who} waited for lock {name!r} for more than hardware.timeout_s={timeout_s:g}")
