"""Prevents two processes from working in the folder of the same run, sweep or tuning.

On one host, locking the folder is enough. Network file systems may have no locks, locks that other hosts do not see, or
locks that outlive a dead host. So the holder also writes its host and pid into a file, and touches that file as a
heartbeat.
"""

import fcntl
import os
import platform
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

import psutil

from harness.errors import UserError
from harness.settings.folders import shown

FILE = ".running"
BEAT_S = 5.0  # the interval between heartbeats
SILENCE_S = 45.0  # a holder without a heartbeat for this long is dead
SKEW_S = 120.0  # the largest assumed difference between the clocks of two hosts


class FolderInUse(UserError):
    """Another process is still working in the folder."""


class _Holder(NamedTuple):
    host: str
    pid: int
    touched_s: float


@contextmanager
def lock_folder(directory: Path, what: str = "run") -> Iterator[None]:
    """Lock the folder of a run, sweep or tuning for this block. Raise `FolderInUse` if another process works in it."""
    descriptor = os.open(directory, os.O_RDONLY)
    try:
        is_locked = _is_locked(descriptor)  # this takes the lock if it is free; closing the descriptor releases it
        holder = _read_holder(directory)
        is_in_use = _is_alive(holder, is_locked, directory) if holder else is_locked
        if is_in_use:
            where = f" (process {holder.pid} on {holder.host})" if holder else ""
            raise FolderInUse(f"the {what} in {shown(directory)} is still running{where}: end it before it is resumed")
        with _keep_heartbeat(directory.absolute() / FILE):
            yield
    finally:
        os.close(descriptor)


def has_live_holder(directory: Path) -> bool | None:
    """Return whether the process that has locked a folder is alive; None if the folder names no holder.

    This neither waits nor tries the lock, which would make a process that takes it at the same moment fail.
    """
    holder = _read_holder(directory)
    if holder is None:
        return None
    if holder.host == platform.node():
        return _is_holding(holder)
    return time.time() - holder.touched_s <= SILENCE_S + SKEW_S


def _is_holding(holder: _Holder) -> bool:
    """Return whether a holder on this host lives. A process that began after its last heartbeat has reused its pid."""
    try:
        process = psutil.Process(holder.pid)
        return process.status() != psutil.STATUS_ZOMBIE and process.create_time() < holder.touched_s + SKEW_S
    except psutil.Error as error:
        return isinstance(error, psutil.AccessDenied)  # a process that we may not inspect still exists


def _is_locked(descriptor: int) -> bool | None:
    """Try to take the lock, and return whether another process has it; None on a file system without locks."""
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except OSError as error:
        return True if isinstance(error, BlockingIOError) else None
    return False


def _read_holder(directory: Path) -> _Holder | None:
    try:
        with (directory / FILE).open(encoding="utf-8") as file:  # NFS refreshes a file's times on open
            host, pid = file.read().split()
            return _Holder(host, int(pid), os.fstat(file.fileno()).st_mtime)
    except OSError, ValueError:
        return None


def _is_alive(holder: _Holder, is_locked: bool | None, directory: Path) -> bool:
    """Return whether a holder lives. If the lock and its pid do not decide that, wait for its next heartbeat."""
    if holder.host == platform.node():
        exists = psutil.pid_exists(holder.pid)
        if is_locked is False or (is_locked is None and not exists):
            return False  # a living holder on this host has the lock; if there are no locks (None), its pid exists
        if is_locked and exists:
            return True
    if time.time() - holder.touched_s > SILENCE_S + SKEW_S:
        return False
    note = f"note: waiting up to {SILENCE_S:g} s for a sign of life of process {holder.pid} on {holder.host}"
    print(note, flush=True)
    deadline_s = time.monotonic() + SILENCE_S
    while (latest := _read_holder(directory)) == holder and time.monotonic() < deadline_s:
        time.sleep(BEAT_S / 10)
    return latest is not None and latest != holder  # a heartbeat changes `touched_s`; an ending holder deletes the file


@contextmanager
def _keep_heartbeat(path: Path) -> Iterator[None]:
    """Write this process's host and pid into a file, and touch it from a thread until the block ends."""
    has_ended = threading.Event()

    def touch_until_end() -> None:
        while not has_ended.wait(BEAT_S):
            with suppress(OSError):
                os.utime(path)

    with suppress(OSError):  # the record reports an unwritable folder later
        path.write_text(f"{platform.node()} {os.getpid()}\n", encoding="utf-8")
    thread = threading.Thread(target=touch_until_end, name="sign of life", daemon=True)
    thread.start()
    try:
        yield
    finally:
        has_ended.set()
        thread.join()
        with suppress(OSError):
            path.unlink()
