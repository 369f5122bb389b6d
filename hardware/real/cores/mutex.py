"""A lock that processes and their threads hold very briefly. The kernel releases it if its holder is killed.

On Linux it is a robust mutex (pthread_mutexattr_setrobust(3)), which needs no system call unless a thread must sleep.
Other systems get a record lock, which takes two system calls each time and is held for parts of both.
"""

import ctypes
import errno
import fcntl
import mmap
import os
from contextlib import AbstractContextManager
from threading import Lock

from hardware.real.cores.segment import Segment
from harness.environment.system import is_linux

MUTEX_BYTES = 64  # a pthread_mutex_t has at most 48; the last byte tells whether it has been initialized
TRIES = 20  # the attempts before a thread sleeps; a holder that has a core finishes sooner
_PROCESS_SHARED = 1
_ROBUST = 1
_libc = ctypes.CDLL(None)
_libc_with_gil = ctypes.PyDLL(None)  # a holder that gave up the GIL could wait milliseconds to get it back


def open_mutex(segment: Segment, offset: int) -> AbstractContextManager[None]:
    """Return the lock at `offset`, a multiple of 8. The first caller creates it, and extends the segment if needed."""
    record_lock = _RecordLock(segment.fd)
    if not is_linux():
        return record_lock
    end = offset + MUTEX_BYTES
    with record_lock:
        if os.fstat(segment.fd).st_size < end:
            os.ftruncate(segment.fd, end)
        memory = segment.map(end)
        mutex = _RobustMutex(memory, offset)
        if not memory[end - 1]:  # this last byte becomes 1 once a process has initialized the mutex
            memory[end - 1] = mutex.initialize()
        return mutex if memory[end - 1] else record_lock


class _RobustMutex:
    """A pthread mutex in shared memory."""

    def __init__(self, memory: mmap.mmap, offset: int) -> None:
        self._pointer = ctypes.byref(ctypes.c_char.from_buffer(memory, offset))

    def initialize(self) -> bool:
        """Create the mutex, and return whether the system has this kind. Some emulators lack it."""
        attributes = ctypes.byref(ctypes.c_int64())  # room for a pthread_mutexattr_t
        return not (  # each call returns 0 if it succeeds
            _libc.pthread_mutexattr_init(attributes)
            or _libc.pthread_mutexattr_setpshared(attributes, _PROCESS_SHARED)
            or _libc.pthread_mutexattr_setrobust(attributes, _ROBUST)
            or _libc.pthread_mutex_init(self._pointer, attributes)
        )

    def __enter__(self) -> None:
        if status := _libc_with_gil.pthread_mutex_trylock(self._pointer):
            self._wait(status)

    def __exit__(self, *_: object) -> None:
        _libc_with_gil.pthread_mutex_unlock(self._pointer)

    def _wait(self, status: int) -> None:
        """Take the mutex after a first attempt that has ended with this status."""
        tries = 1
        while status == errno.EBUSY:
            lock = _libc_with_gil.pthread_mutex_trylock if tries < TRIES else _libc.pthread_mutex_lock
            status = lock(self._pointer)
            tries += 1
        if status == errno.EOWNERDEAD:  # the holder was killed, and this thread has the mutex now
            status = _libc_with_gil.pthread_mutex_consistent(self._pointer)
        if status:
            raise OSError(status, os.strerror(status))


class _RecordLock:
    """A POSIX record lock, plus a thread lock, since a record lock belongs to the whole process."""

    def __init__(self, fd: int) -> None:
        self._fd = fd
        self._threads = Lock()

    def __enter__(self) -> None:
        self._threads.acquire()
        fcntl.lockf(self._fd, fcntl.LOCK_EX)

    def __exit__(self, *_: object) -> None:
        fcntl.lockf(self._fd, fcntl.LOCK_UN)
        self._threads.release()
