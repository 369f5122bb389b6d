"""Asks Linux's scheduler to favour a worker that competes with other programs. A refusal only slows runs down."""

import ctypes
import multiprocessing
import os
import platform
import struct
from contextlib import suppress

SCHED_SETATTR = {"x86_64": 314, "aarch64": 274}  # numbers of the system call
SHORTEST_SLICE_NS = 100_000  # the shortest that Linux grants, from 6.12 on; earlier kernels ignore the request
_ATTRIBUTES = struct.Struct("IIQiIQQQ")  # size, policy, flags, niceness, priority, slice, deadline, period
_libc = ctypes.CDLL(None)


def hurry(thread: int, is_urgent: bool) -> None:
    """Give an urgent thread the shortest time slice, so that it runs sooner but not more; else the usual slice.

    Raises:
        OSError: if the thread has ended.
    """
    number, policy = SCHED_SETATTR.get(platform.machine()), os.sched_getscheduler(thread)
    if number and policy in (os.SCHED_OTHER, os.SCHED_BATCH):
        niceness, slice_ns = os.getpriority(os.PRIO_PROCESS, thread), SHORTEST_SLICE_NS if is_urgent else 0
        attributes = _ATTRIBUTES.pack(_ATTRIBUTES.size, policy, 0, niceness, 0, slice_ns, 0, 0)
        _libc.syscall(ctypes.c_long(number), ctypes.c_long(thread), attributes, ctypes.c_long(0))


def claim_own_share() -> None:
    """Let a worker's process begin a session, as torchrun's do: Linux shares cores among sessions (sched(7)).

    A process that the user started keeps its terminal. So does one under `nice`, which only counts within a session.
    """
    if multiprocessing.parent_process() is not None and os.nice(0) == 0:
        with suppress(PermissionError):  # the process already leads a session
            os.setsid()
