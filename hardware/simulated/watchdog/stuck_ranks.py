"""Finds a running rank that waits for something that can never happen, and ends the run.

Only one rank runs at a time, so it waits for ever for a real lock that a suspended rank holds. Slowness proves nothing:
a rank may compute, sleep, read or compile for any time. It is stuck only if the system shows that it waits without a
timeout for another thread of this process, and that no thread can end the wait. Such a wait is *hopeless*:

    the lock is a pthread mutex whose holder is a suspended rank, or
    every other thread is a suspended rank, waits in the same way, or only reports on the run.

If a rank waits long for a lock with a timeout, or for one that another thread or process might still release, the run
goes on with a note. Such a run ends only when a signal asks it to stop.

The check needs Linux on x86-64 or ARM64. A loop that spins or sleeps until a flag is set looks like work.
"""

import threading
from array import array
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from types import FrameType

from hardware.simulated.engine.activity import Activity
from hardware.simulated.engine.code_place import code_place, frames
from hardware.simulated.engine.engine import Engine
from hardware.simulated.engine.pause import Pause
from hardware.simulated.watchdog.gil import guard_gil
from hardware.simulated.watchdog.stacks import (
    describe_place,
    find_suspect,
    is_held_by_this_process,
    is_housekeeper,
    is_taking_lock,
    read_stacks,
)
from hardware.simulated.watchdog.thread_states import ThreadState, can_read_states, list_threads, read_state
from harness.core.contract.monitor import Monitor
from harness.errors import WorkerFailed

TICK_S = 0.25  # host seconds between two checks; they are counted, so that Ctrl-Z does not make a wait seem long
STUCK_TICKS = 8  # the checks that must find the same hopeless wait
DOUBT_TICKS = 40  # the checks after which a wait for a lock gets a note, or ends a run that was asked to stop

_FIX = "release locks before anything that takes virtual time, or use worker.lock(name)"


@dataclass
class _Stall:
    """A period in which the same rank has been the running one, and the engine has processed no event.

    Args:
        events: the engine's count of events.
        state: the state of the rank's thread at the last check.
        lock_ticks: how many checks in a row have found the rank acquiring a lock.
        stopping_ticks: how many of these came after the run was asked to save a checkpoint and stop.
        hopeless_ticks: how many of the latest checks have found no thread that could end the rank's wait.
        states: the states of the rank and of the threads that it may wait for, at the last check.
    """

    activity: Activity
    events: int
    state: ThreadState
    lock_ticks: int = 0
    stopping_ticks: int = 0
    hopeless_ticks: int = 0
    states: dict[int, ThreadState] = field(default_factory=dict)


class Watchdog:
    """Watches the ranks of an engine from a thread of its own. Create it in the thread that will run the engine.

    Attributes:
        finding: the sentence that says where a rank was stuck; "" if none was.
    """

    def __init__(self, engine: Engine, pause: Pause, monitor: Monitor) -> None:
        self._engine = engine
        self._pause = pause
        self._monitor = monitor
        self._main_id = threading.get_native_id()
        self._wait: _Stall | None = None
        self.finding = ""

    @contextmanager
    def watching(self) -> Iterator[None]:
        """End the engine's run with an error if a rank gets stuck in this block. It does nothing outside Linux."""
        if not can_read_states():
            yield
            return
        over = threading.Event()
        beats = array("q", [0])  # shows `guard_gil` that the watching thread can still get the GIL

        def watch(guard_id: int) -> None:
            while not over.wait(TICK_S):
                beats[0] += 1
                self._check_rank({guard_id, threading.get_native_id()})

        with guard_gil(self._engine.running, beats) as guard_id:
            thread = threading.Thread(target=watch, args=(guard_id,), name="watchdog", daemon=True)
            thread.start()
            try:
                yield
            finally:
                over.set()
                thread.join()

    def _check_rank(self, own_ids: set[int]) -> None:
        """Look at the running rank once, and act if it has waited long enough. `own_ids` are the watchdog's threads."""
        wait = self._follow_wait()
        if wait is None:
            return
        stacks = read_stacks()
        self._count_hopeless(wait, stacks, own_ids)
        if is_taking_lock(stacks.get(wait.activity.thread_id)):
            wait.lock_ticks += 1
            if self._monitor.is_stopping:
                wait.stopping_ticks += 1
        else:
            wait.lock_ticks = wait.stopping_ticks = 0
        is_interrupted = self._engine.is_stopping and wait.lock_ticks >= STUCK_TICKS
        if wait.hopeless_ticks >= STUCK_TICKS or is_interrupted or wait.stopping_ticks >= DOUBT_TICKS:
            self.finding = self.finding or f"{wait.activity.name} is stuck{self._describe_wait(wait, stacks)}: {_FIX}"
            self._engine.end_without(wait.activity, WorkerFailed(self.finding))
        elif wait.lock_ticks == DOUBT_TICKS:
            waits = f"{wait.activity.name} has stood for {DOUBT_TICKS * TICK_S:g} s{self._describe_wait(wait, stacks)}"
            self._monitor.show_note(f"{waits}; if a suspended rank holds the lock, stop the run and {_FIX}")

    def _follow_wait(self) -> _Stall | None:
        """Return the record of the running rank, if it has hardly computed since the last check.

        The stack of a rank that computes is never read, since its frames would keep tensors alive that it has freed.
        """
        engine = self._engine
        if not engine.running[0]:  # the id of the running rank's thread, or 0 before any rank has run
            return None
        activity = engine.current
        state = read_state(activity.thread_id)
        wait = self._wait
        is_same = wait is not None and (wait.activity, wait.events) == (activity, engine.events)
        if wait is None or not is_same or state.busy_ticks > wait.state.busy_ticks + 1:  # over 10 ms of processor time
            self._wait = _Stall(activity, engine.events, state)
            return None
        if state.call == "running" or activity.finished or activity in engine.stuck:
            return None
        wait.state = state
        return wait

    def _count_hopeless(self, wait: _Stall, stacks: dict[int, FrameType], own_ids: set[int]) -> None:
        """Count this check if no thread can end the rank's wait, and start again if one can or the rank has run."""
        frame = stacks.get(wait.activity.thread_id)
        state = wait.state
        if not (state.is_blocked or (state.has_no_timeout and is_held_by_this_process(frame))):
            wait.hopeless_ticks = 0
            return
        rank_ids = {rank.thread_id for rank in self._engine.activities if rank.thread_id and not rank.finished}
        # If a rank holds the mutex, no other thread can release it, so none needs to be examined.
        other_ids = set() if state.find_holder() in rank_ids else list_threads() - rank_ids - own_ids
        bystander_ids = {other for other in other_ids if self._is_bystander(other, stacks.get(other), frame)}
        helpers = {other: read_state(other) for other in other_ids - bystander_ids}  # these might still end the wait
        states = helpers | {wait.activity.thread_id: state}
        if states != wait.states or not all(helper.is_blocked for helper in helpers.values()):
            wait.hopeless_ticks = 0  # one of these threads has run since the last check, or can still run
        # A bystander that computes, or writes to a full pipe, may hold the lock of an import or of standard output.
        elif not any(read_state(bystander).call in ("running", "write") for bystander in bystander_ids):
            wait.hopeless_ticks += 1
        wait.states = states

    def _is_bystander(self, thread_id: int, frame: FrameType | None, waiting: FrameType | None) -> bool:
        """Return whether a thread has no part in the wait of the rank whose innermost frame is `waiting`."""
        if thread_id == self._main_id:
            return not self._pause.is_on  # a rank waits for the main thread only during a pause
        if frame is None:  # threads of native libraries hold no lock of Python
            return is_taking_lock(waiting)
        return is_housekeeper(frame, waiting)

    def _describe_wait(self, wait: _Stall, stacks: dict[int, FrameType]) -> str:
        """Return a phrase that says where a rank waits, and which suspended rank probably holds the lock."""
        frame = stacks.get(wait.activity.thread_id)
        if not is_taking_lock(frame):  # the rank may wait for a thread that needs the lock, so describe that thread
            involved_frames = map(stacks.get, wait.states)
            frame = next(filter(is_taking_lock, involved_frames), frame)
        suspended = frames(rank for rank in self._engine.activities if rank is not wait.activity)
        holder_id = wait.state.find_holder()
        holders = ((rank.name, code_place(stack)) for rank, stack in suspended.items() if rank.thread_id == holder_id)
        suspect = next(holders, None) or find_suspect(frame, suspended)  # a name and a place in the code, or None
        meanwhile = "all other ranks are suspended" if suspect is None else f"{suspect[0]} is suspended{suspect[1]}"
        return f"{describe_place(frame)}, where it waits for a real lock or a thread while {meanwhile}"
