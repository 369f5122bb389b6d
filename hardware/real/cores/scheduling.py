"""Asks Linux's scheduler to favour a worker that competes with other programs. A refusal only slows runs down."""

import ctypes
import multiprocessing
import os
import platform
import struct
from contextlib import suppress

SCHED_SETATTR = {"x86_64": 314, "aarch64": 274}  # the system call's number, by architecture
# the shortest time slice that Linux 6.12 and later grant; earlier kernels ignore the request
SHORTEST_SLICE_NS = 100_000
_ATTRIBUTES = struct.Struct("IIQiIQQQ")  # size, policy, flags, niceness, priority, slice, deadline, period
_libc = ctypes.CDLL(None)


def hurry(thread: int, is_urgent: bool) -> None:
    """Give a thread the shortest time slice if `is_urgent`, so that it runs sooner, and else the usual time slice.

    Raises:
        OSError: if the thread has ended.
    """
    number = SCHED_SETATTR.get(platform.machine())
    policy = os.sched_getscheduler(thread)
    if number and policy in (os.SCHED_OTHER, os.SCHED_BATCH):
        niceness = os.getpriority(os.PRIO_PROCESS, thread)
        slice_ns = SHORTEST_SLICE_NS if is_urgent else 0
        attributes = _ATTRIBUTES.pack(_ATTRIBUTES.size, policy, 0, niceness, 0, slice_ns, 0, 0)
        _libc.syscall(ctypes.c_long(number), ctypes.c_long(thread), attributes, ctypes.c_long(0))


def claim_own_share() -> None:
    """Start a new session in a worker's process, as torchrun does: Linux shares cores among sessions (sched(7)).

    A process that the user started keeps its terminal. So does a process under `nice`, since niceness counts only
    within a session.
    """
    if multiprocessing.parent_process() is not None and os.nice(0) == 0:
        with suppress(PermissionError):  # the process already leads a session
            os.setsid()
