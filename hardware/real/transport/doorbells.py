"""Lets ranks tell each other that there is something new, and sleep until then (futex(2)).

No ring may be lost. A rank that rings sets the other rank's NEWS, and then reads its ASLEEP. A rank that goes to sleep
sets its ASLEEP, and then reads its NEWS. Both have a fence in between, so at least one sees what the other has written.
"""

import ctypes
import mmap
import os
import threading
from collections.abc import Sequence

# A rank's doorbell is `WORDS` 32-bit words in shared memory. These are the indices of the words that are in use.
NEWS = 0  # 1 if something has happened since the rank last looked
ASLEEP = 1  # the ticket of the threads that sleep until there is news (see `announce_sleep`); 0 if none does
NEED = 2  # when to wake the rank's progress thread, which advances operations while no other thread waits for them
CALLED = 3  # 1 if the progress thread has been woken
PID = 4  # the id of the rank's process
WORDS = 32  # a doorbell fills two cache lines, since processors fetch lines in pairs
BYTES_PER_RANK = 4 * WORDS

NEVER, ON_DEMAND, AT_ONCE = range(3)  # the values of NEED: wake it never, only in `insist`, or at every ring

_FUTEX = ctypes.c_long(202)  # the system call's number on x86-64
_WAIT = 0  # FUTEX_WAIT
_WAKE = 1  # FUTEX_WAKE
_ALL = 2**31 - 1  # the largest int32: as a number of threads to wake, it means all
_Timespec = ctypes.c_long * 2
_libc = ctypes.CDLL(None)


def fence() -> None:
    """Make this thread's stores visible before its next load. Taking a lock is an atomic instruction, which does so."""
    threading.Lock().acquire()


def yield_core() -> None:
    """Let other threads have the core, and the GIL, which ctypes releases for the call."""
    _libc.sched_yield()


class Doorbells:
    """One rank's access to the doorbells of all ranks. A doorbell is the words above, and `own` is this rank's."""

    def __init__(self, memory: mmap.mmap, rank: int, num_ranks: int) -> None:
        words = memoryview(memory).cast("i")
        self.rank = rank
        self._words = [words[owner * WORDS : (owner + 1) * WORDS] for owner in range(num_ranks)]
        self._address = ctypes.addressof(ctypes.c_char.from_buffer(memory))
        self._rung: set[int] = set()  # the ranks that this rank has rung without waking a thread; see `insist`
        self._ticket = 0
        self.own = self._words[rank]
        self.own[PID] = os.getpid()

    def ring(self, rank: int) -> None:
        """Tell a rank that there is news, and wake it if it has asked for that."""
        self._words[rank][NEWS] = 1
        fence()
        self._wake_if_asked(rank)

    def ring_all(self, ranks: Sequence[int]) -> None:
        """Ring several ranks. Those that spin have the news before the first system call wakes one that sleeps."""
        for rank in ranks:
            self._words[rank][NEWS] = 1
        fence()
        for rank in ranks:
            self._wake_if_asked(rank)

    def _wake_if_asked(self, rank: int) -> None:
        words = self._words[rank]
        if words[ASLEEP]:
            self.wake_sleepers(rank)
        elif words[NEED] == AT_ONCE:
            self.call_progress_thread(rank)
        else:
            self._rung.add(rank)

    def insist(self) -> None:
        """Wake the progress threads of the ranks that have pending operations and have not noticed a ring."""
        while self._rung:
            rank = self._rung.pop()
            if self._words[rank][NEWS] and self._words[rank][NEED] != NEVER:
                self.call_progress_thread(rank)

    def announce_sleep(self) -> int:
        """Ask to be woken by the next ring, and return the ticket for `sleep`.

        The ticket is the value of ASLEEP, and the futex sleeps only while ASLEEP still has it. A ring clears ASLEEP. If
        another thread then set it to the same value, this one would sleep through that ring. So each value is new.
        """
        if not self.own[ASLEEP]:
            self._ticket = self._ticket % _ALL + 1  # counts from 1 to the largest int32, and then begins again
            self.own[ASLEEP] = self._ticket
        fence()
        return self._ticket

    def sleep(self, ticket: int, longest_s: float) -> None:
        """Sleep until the next ring, unless there has been one."""
        if not self.own[NEWS]:
            self._wait(ASLEEP, ticket, longest_s)

    def wake_sleepers(self, rank: int) -> None:
        """Wake all threads of a rank that are in `sleep`."""
        self._words[rank][ASLEEP] = 0
        _libc.syscall(_FUTEX, self._locate(rank, ASLEEP), _WAKE, _ALL)

    def call_progress_thread(self, rank: int) -> None:
        """Wake one thread of a rank that is in `wait_for_call`."""
        if not self._words[rank][CALLED]:
            self._words[rank][CALLED] = 1
            _libc.syscall(_FUTEX, self._locate(rank, CALLED), _WAKE, 1)

    def wait_for_call(self, longest_s: float) -> None:
        """Sleep until a rank calls this rank's progress thread."""
        self._wait(CALLED, 0, longest_s)
        self.own[CALLED] = 0
        fence()

    def has_ended(self, rank: int) -> bool:
        """Return whether a rank's process is gone."""
        try:
            os.getpgid(self._words[rank][PID])
        except ProcessLookupError:
            return True
        return False

    def _wait(self, word: int, expected: int, longest_s: float) -> None:
        """Sleep until a rank wakes the waiters of this word. Return at once if the word's value is not `expected`."""
        timeout = _Timespec(*divmod(int(longest_s * 1e9), 10**9))  # seconds and nanoseconds
        _libc.syscall(_FUTEX, self._locate(self.rank, word), _WAIT, expected, timeout)

    def _locate(self, rank: int, word: int) -> ctypes.c_void_p:
        return ctypes.c_void_p(self._address + rank * BYTES_PER_RANK + 4 * word)
