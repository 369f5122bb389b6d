"""Moves the pending operations of one process on, and lets its threads wait for them.

A thread that starts an operation or waits for one advances all of them, so the usual exchange needs no other thread.
While no thread waits, as when the worker computes, pauses or is blocked in gloo, other ranks wake a progress thread:

    at once      if a collective or a long message is under way
    on demand    if messages are only posted: when the other side has waited for `PATIENCE_S` (`Doorbells.insist`)

Ranks signal each other through the words NEWS, ASLEEP and NEED in shared memory, which `doorbells.py` defines.
Errors use gloo's wording, since `crew.as_failure` and users' programs recognize them by their text.
"""

import mmap
import threading
import time
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from itertools import accumulate
from typing import override

from hardware.real.cores import scheduling
from hardware.real.cores.segment import Segment, round_up
from hardware.real.timing.cpu_time import leave_out_cpu_time
from hardware.real.transport.board import Wait
from hardware.real.transport.collectives import Steps
from hardware.real.transport.doorbells import (
    ASLEEP,
    AT_ONCE,
    BYTES_PER_RANK,
    NEED,
    NEVER,
    NEWS,
    Doorbells,
    fence,
    yield_core,
)
from hardware.real.transport.mail import Mail, count_mail_bytes
from hardware.real.transport.messages import OUTBOX_BYTES, MessageOperation, PendingMessages
from hardware.real.transport.operation import Operation

PATIENCE_S = 1e-4  # about what it costs to wake a thread
SPIN_S = 2e-3  # how long a worker with a core of its own spins; after that, waking adds a few percent to the wait
CHECK_S = 0.05  # seconds between a waiting thread's checks for dead ranks and timeouts
IDLE_CHECK_S = 0.25  # the same for a progress thread, which interrupts the worker for it


def create_segment(num_ranks: int) -> Segment:
    """Return the memory that all ranks of a run pass to `ProgressEngine`. Groups append their boards to it."""
    return Segment(sum(_list_sizes(num_ranks)))


def _list_sizes(num_ranks: int) -> list[int]:
    """Return the bytes of the three regions of the segment: the doorbells, the mail and the outboxes."""
    sizes = (num_ranks * BYTES_PER_RANK, count_mail_bytes(num_ranks), num_ranks * OUTBOX_BYTES)
    return [round_up(size, mmap.PAGESIZE) for size in sizes]


class CollectiveOperation(Operation):
    """A collective that has been called. `group` is the number of its group, and `steps` runs its algorithm."""

    def __init__(self, group: int, steps: Steps, timeout_s: float) -> None:
        self.group = group
        self.timeout_s = timeout_s
        self._steps = steps
        self._wait: Wait = lambda: ()  # returns the ranks that the present step awaits

    @override
    def list_awaited(self) -> Sequence[int]:
        return self._wait()

    def advance(self) -> None:
        """Run the algorithm until it must wait, or to its end."""
        try:
            while not self.is_done and not self._wait():
                wait = next(self._steps, None)
                if wait is None:
                    self.finish()
                else:
                    self._wait = wait
                    self.deadline_s = time.perf_counter() + self.timeout_s
        except Exception as error:
            self.finish(error)


class ProgressEngine:
    """The pending operations of one process. Create it in the thread that trains, which alone may spin.

    Args:
        segment: the result of `create_segment`.
        has_own_core: returns whether spinning would take time from no other worker or program.
    """

    def __init__(self, segment: Segment, rank: int, num_ranks: int, has_own_core: Callable[[], bool]) -> None:
        sizes = _list_sizes(num_ranks)
        offsets = accumulate(sizes, initial=0)
        bells_memory, mail_memory, outboxes = map(segment.map, sizes, offsets, strict=False)
        self.segment = segment
        self.bells = Doorbells(bells_memory, rank, num_ranks)
        self.messages = PendingMessages(outboxes, Mail(mail_memory, self.bells, num_ranks), rank)
        self.lock = threading.Lock()  # guards all operations
        self._words = self.bells.own  # this rank's NEWS, ASLEEP and NEED
        self._has_own_core = has_own_core
        self._worker = threading.get_ident()
        self._queues: dict[int, deque[CollectiveOperation]] = {}  # a group runs its collectives one after the other
        self._failures: dict[int, Exception] = {}  # after a failure, a group's ranks are no longer in the same round
        self._num_waiters = 0  # the threads that are in `_wait_locked`
        self._jobs: deque[Callable[[], None]] = deque()  # the functions that `hand_over` has left to progress threads
        self._num_free_threads = 0  # the progress threads that are not running a job
        self._start_thread()

    def start_message(self, message: MessageOperation, sends: bool) -> None:
        """Begin a send or a receive."""
        with self.lock:
            start = self.messages.send if sends else self.messages.receive
            start(message)
            self._advance()

    def is_ready(self, group: int) -> bool:
        """Return whether all earlier collectives of a group have succeeded."""
        return group not in self._queues and group not in self._failures

    def start_locked(self, collective: CollectiveOperation) -> None:
        """Begin a collective. The caller holds the lock."""
        self._enqueue(collective)
        self._advance()

    def run_locked(self, collective: CollectiveOperation) -> None:
        """Run a collective to its end, and raise its error if it has one. The caller holds the lock."""
        self._enqueue(collective)
        self._wait_locked(collective, float("inf"))
        if collective.error is not None:
            raise collective.error

    def wait(self, operation: Operation, longest_s: float) -> None:
        """Advance all operations until this one has ended, or the time has passed."""
        with self.lock:
            self._wait_locked(operation, time.perf_counter() + longest_s)

    def may_spin(self) -> bool:
        """Return whether the calling thread spins before it sleeps."""
        return threading.get_ident() == self._worker and self._has_own_core()

    def spin_briefly(self, has_happened: Callable[[], object]) -> bool:
        """Spin for up to `PATIENCE_S`, if this thread may, and return whether something has happened.

        The thread keeps the lock and makes no system call, so it reacts within a microsecond.
        """
        if not self.may_spin():
            return False
        begin_s = now_s = time.perf_counter()
        end_s = begin_s + PATIENCE_S
        while now_s < end_s and not has_happened():
            now_s = time.perf_counter()
        leave_out_cpu_time(min(now_s, end_s) - begin_s)
        return now_s < end_s

    def poll(self) -> None:
        """Advance all operations without waiting, and make the other ranks do the same."""
        with self.lock:
            self._advance()
            self.bells.insist()

    def hand_over(self, job: Callable[[], None]) -> None:
        """Let a progress thread call a function that may block. The caller holds the lock."""
        self._jobs.append(job)
        self.bells.call_progress_thread(self.bells.rank)

    def _enqueue(self, collective: CollectiveOperation) -> None:
        self._queues.setdefault(collective.group, deque()).append(collective)
        self._advance_group(collective.group)

    def _wait_locked(self, operation: Operation, until_s: float) -> None:
        """Wait for an operation. The caller holds the lock, which is released while nothing is to be done."""
        self._num_waiters += 1
        operation.num_waiters += 1
        check_s = time.perf_counter() + CHECK_S
        try:
            self._advance()
            while not operation.is_done and time.perf_counter() < until_s:
                self._wait_for_news(operation, min(until_s, check_s))
                self._advance()
                if time.perf_counter() >= check_s:
                    self._fail_hopeless([operation])
                    check_s = time.perf_counter() + CHECK_S
        finally:
            self._num_waiters -= 1
            operation.num_waiters -= 1
            if self._words[ASLEEP] and not self._num_waiters:  # a sleep has timed out, and a ring would wake nobody
                self._words[ASLEEP] = 0
                fence()
            self._advance()

    def _wait_for_news(self, operation: Operation, until_s: float) -> None:
        """Wait in up to three stages: spin with the lock, spin without it, and sleep until another rank rings."""
        if self.spin_briefly(lambda: self._words[NEWS]):
            return
        self.bells.insist()
        if self.may_spin() and self._spin(operation):
            return
        ticket = self.bells.announce_sleep()
        self.lock.release()
        try:
            self.bells.sleep(ticket, max(0.0, until_s - time.perf_counter()))
        finally:
            self.lock.acquire()

    def _spin(self, operation: Operation) -> bool:
        """Spin without the lock, and return whether there is news or another thread has ended the operation."""
        words = self._words
        self.lock.release()
        try:
            begin_cpu_s = time.thread_time()
            end_s = time.perf_counter() + SPIN_S
            while not (words[NEWS] or operation.is_done) and time.perf_counter() < end_s:
                yield_core()
            leave_out_cpu_time(time.thread_time() - begin_cpu_s)
        finally:
            self.lock.acquire()
        return bool(words[NEWS]) or operation.is_done

    def _advance(self) -> None:
        """Advance all operations until there is no more news. Then set NEED: when to wake the progress thread."""
        words = self._words
        while True:
            if not words[NEWS]:
                if self._num_waiters:  # a waiting thread acts on the news itself
                    need = NEVER
                elif self._queues:
                    need = AT_ONCE
                else:
                    need = self.messages.find_need()
                if words[NEED] != need:
                    words[NEED] = need
                    fence()
                if not words[NEWS]:  # look again: a rank that rang meanwhile may have read the old NEED
                    return
            # There is news. Clear it before acting on it, so that a ring in the meantime causes a further pass.
            words[NEED] = NEVER
            words[NEWS] = 0
            fence()
            self.messages.advance()
            for group in list(self._queues):
                self._advance_group(group)
            if words[ASLEEP]:  # another thread's operation may have ended
                self.bells.wake_sleepers(self.bells.rank)

    def _advance_group(self, group: int) -> None:
        """Run a group's queued collectives in order, until one must wait. After a failure, all later ones fail too."""
        queue = self._queues[group]
        while queue:
            first = queue[0]
            if group in self._failures:
                first.finish(self._failures[group])
            first.advance()
            if not first.is_done:
                return
            if first.error is not None:
                self._failures[group] = first.error
            queue.popleft()
        del self._queues[group]

    def _fail_hopeless(self, operations: Sequence[Operation]) -> None:
        """Fail those of these operations and of the running collectives that are overdue or wait for a dead rank."""
        for operation in {*operations, *(queue[0] for queue in self._queues.values())}:
            dead = {rank for rank in operation.list_awaited() if self.bells.has_ended(rank)}
            # A rank may have done its part and ended without ringing. So fake a ring, and look again.
            self._words[NEWS] = 1
            self._advance()
            dead.intersection_update(operation.list_awaited())
            if dead:
                operation.finish(RuntimeError(f"Connection closed by peer: rank {min(dead)} has ended"))
            elif time.perf_counter() >= operation.deadline_s:
                operation.finish(describe_timeout(operation.timeout_s))
            self._words[NEWS] = 1  # makes `_advance` take a failed collective off its queue
            self._advance()

    def _start_thread(self) -> None:
        self._num_free_threads += 1
        threading.Thread(target=self._serve, name="twinclock_progress", daemon=True).start()

    def _serve(self) -> None:
        """Run a progress thread: whenever it is called, advance all operations and run the jobs."""
        with suppress(OSError):  # other ranks wait for this thread, so it asks the system to run it sooner
            scheduling.hurry(threading.get_native_id(), is_urgent=True)
        check_s = time.perf_counter() + IDLE_CHECK_S
        while True:
            self.bells.wait_for_call(IDLE_CHECK_S)
            with self.lock:
                self._advance()
                if time.perf_counter() >= check_s:
                    self._fail_hopeless(())
                    check_s = time.perf_counter() + IDLE_CHECK_S
                while self._jobs:
                    self._run_job(self._jobs.popleft())

    def _run_job(self, job: Callable[[], None]) -> None:
        """Call a function without the lock. It may wait for a further operation, so another thread must be free."""
        self._num_free_threads -= 1
        if not self._num_free_threads:
            self._start_thread()
        if self._jobs:
            self.bells.call_progress_thread(self.bells.rank)
        self.lock.release()
        try:
            job()
        finally:
            self.lock.acquire()
            self._num_free_threads += 1


def describe_timeout(timeout_s: float) -> RuntimeError:
    """Return the error of a wait that has taken too long."""
    return RuntimeError(f"Timed out waiting {round(1000 * timeout_s)}ms for other ranks")
