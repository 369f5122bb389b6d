"""Moves a thread into a network namespace of Linux, which `hardware/real/namespaces.py` uses as a host."""

import ctypes
import os

CLONE_NEWNET = 0x40000000  # flag of unshare(2) and setns(2)
_LIBC = ctypes.CDLL(None, use_errno=True)


def enter(namespace: str) -> None:
    """Move the calling thread, and the threads and processes that it starts later, into a network namespace."""
    with open(namespace, "rb") as opened:
        _raise_if(_LIBC.setns(opened.fileno(), CLONE_NEWNET))


def enter_new() -> None:
    """Make a network namespace, and move the calling thread into it."""
    _raise_if(_LIBC.unshare(CLONE_NEWNET))


def _raise_if(failed: int) -> None:
    """Raise the error in errno if a system call has failed."""
    if failed:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
