"""Asks Linux's scheduler for what a worker needs beside other programs. Where it refuses, runs are only slower."""

import ctypes
import multiprocessing
import os
import platform
import struct
from contextlib import suppress

SCHED_SETATTR = {"x86_64": 314, "aarch64": 274}  # numbers of the system call
SHORTEST_SLICE_NS = 100_000  # that Linux grants, from 6.12 on; earlier kernels ignore the request
_ATTRIBUTES = struct.Struct("IIQiIQQQ")  # size, policy, flags, niceness, priority, slice, deadline, period
_libc = ctypes.CDLL(None)


def set_policy(thread: int, policy: int, slice_ns: int) -> None:
    """Give a thread a policy and a time slice, 0 for the usual one. With a shorter one it runs sooner, but not more.

    Raises:
        OSError: if the thread has ended, or the policy is not allowed.
    """
    os.sched_setscheduler(thread, policy, os.sched_param(0))
    if number := SCHED_SETATTR.get(platform.machine()):
        niceness = os.getpriority(os.PRIO_PROCESS, thread)
        attributes = _ATTRIBUTES.pack(_ATTRIBUTES.size, policy, 0, niceness, 0, slice_ns, 0, 0)
        _libc.syscall(ctypes.c_long(number), ctypes.c_long(thread), attributes, ctypes.c_long(0))


def claim_own_share() -> None:
    """Let a worker's process begin a session, as torchrun's do: Linux shares cores among sessions (sched(7)).

    A process that the user started keeps its terminal. So does one under `nice`, which only counts within a session.
    """
    if multiprocessing.parent_process() is not None and os.nice(0) == 0:
        with suppress(PermissionError):  # it has begun one before
            os.setsid()
