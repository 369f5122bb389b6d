"""Reads from Linux what the threads of this process are waiting for."""

import ctypes
import os
import platform
import sys
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

_TASKS = Path("/proc/self/task")
_CALLS = {"x86_64": {202: "futex", 1: "write"}, "aarch64": {98: "futex", 64: "write"}}.get(platform.machine(), {})
_WAIT = 0  # FUTEX_WAIT
_WAIT_BITSET = 9  # FUTEX_WAIT_BITSET
_COMMAND = 0x7F  # the bits of a futex operation that are not flags
_PRIVATE = 0x80  # the flag of a wait that no other process can end
_CONTENDED = 2  # the value of a pthread mutex that a thread waits for
_OWNER_OFFSET_BYTES = 8  # where glibc keeps the id of the thread that holds a pthread mutex


class ThreadState(NamedTuple):
    """A thread's state at one moment. If two states are equal and blocked, the thread has not run in between.

    Args:
        call: "running", "futex" or "write"; "other" for all other system calls.
        arguments: the arguments of the system call. Those of a futex begin with address, operation, value and timeout.
        switches: how often the thread has given up its core.
        busy_ticks: its processor time so far, in the system's ticks of 10 ms.
    """

    call: str
    arguments: tuple[int, ...] = ()
    switches: int = 0
    busy_ticks: int = 0

    @property
    def has_no_timeout(self) -> bool:
        """Whether the thread waits without a timeout for a lock, a semaphore or a condition."""
        return self.call == "futex" and self.arguments[1] & _COMMAND in (_WAIT, _WAIT_BITSET) and not self.arguments[3]

    @property
    def is_blocked(self) -> bool:
        """Whether the thread waits without a timeout for something that only a thread of this process can do."""
        return self.has_no_timeout and bool(self.arguments[1] & _PRIVATE)

    def find_holder(self) -> int:
        """Return the id of the thread that holds the pthread mutex that this thread is blocked on; else 0."""
        if not self.is_blocked:
            return 0
        address, operation, value, *_ = self.arguments
        if operation & _COMMAND != _WAIT or value & 0xFFFFFFFF != _CONTENDED:
            return 0
        # Reading through the file cannot crash if the memory has been freed meanwhile.
        with suppress(OSError), open("/proc/self/mem", "rb", buffering=0) as memory:
            size_bytes = ctypes.sizeof(ctypes.c_int)
            return int.from_bytes(os.pread(memory.fileno(), size_bytes, address + _OWNER_OFFSET_BYTES), sys.byteorder)
        return 0


def can_read_states() -> bool:
    """Return whether this system shows the system calls of threads."""
    return bool(_CALLS) and os.access("/proc/self/syscall", os.R_OK)


def list_threads() -> set[int]:
    """Return the system's ids of all threads of this process, also of those that Python does not know."""
    return {int(name) for name in os.listdir(_TASKS)}


def read_state(thread_id: int) -> ThreadState:
    """Return what a thread does now. A thread that has just ended counts as running."""
    try:
        number, *arguments = (_TASKS / str(thread_id) / "syscall").read_text().split()
        status = (_TASKS / str(thread_id) / "status").read_text()
        stat = (_TASKS / str(thread_id) / "stat").read_text()
    except OSError, ValueError:
        return ThreadState("running")
    if not number.isdigit():
        return ThreadState("running")
    switches = sum(int(line.split()[1]) for line in status.splitlines() if "ctxt_switches:" in line)
    busy_ticks = sum(map(int, stat.rpartition(")")[2].split()[11:13]))  # utime and stime
    call = _CALLS.get(int(number), "other")
    return ThreadState(call, tuple(int(argument, 16) for argument in arguments), switches, busy_ticks)
