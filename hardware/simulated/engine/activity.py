"""Activities are threads of simulated ranks that take turns; signals are what they wait for."""

import ctypes
import threading
from collections.abc import Callable


class Aborted(BaseException):
    """Raised in an activity to end it when the run is over. A user's `except Exception` does not catch it."""


def abort_thread(thread: threading.Thread) -> None:
    """Raise `Aborted` in another thread, as soon as it executes Python code."""
    ctypes.pythonapi.PyThreadState_SetAsyncExc(ctypes.c_ulong(thread.ident or 0), ctypes.py_object(Aborted))


class Died(BaseException):
    """Raised in an activity to end it when its rank has died."""


class TimedOut(Exception):
    """The signal that an activity waited for did not happen in time."""

    def sentence(self) -> str:
        """Return the message for users, who may not know the code that waited."""
        return str(self)


Reason = str | Callable[[], str]  # a text that says why an activity waits, or a function that returns the text


class Signal:
    """An event that happens once.

    Attributes:
        at_s: virtual time at which it has happened; infinite until then.
    """

    __slots__ = ("_followers", "at_s", "happened")

    def __init__(self) -> None:
        self.happened = False
        self.at_s = float("inf")
        self._followers: list[Callable[[], None]] = []

    def happen(self, at_s: float) -> None:
        """Let the signal happen, and call the actions that were given to `then`, in their order."""
        self.happened = True
        self.at_s = at_s
        followers, self._followers = self._followers, []
        for action in followers:
            action()

    def then(self, action: Callable[[], None]) -> None:
        """Call `action` when the signal happens, or now if it has happened."""
        if self.happened:
            action()
        else:
            self._followers.append(action)


class Activity(ctypes.Structure):
    """A thread of one rank. It runs only while it holds the baton, the engine's right to run.

    Attributes:
        where: returns where in the user's code the rank is, if the rank runs in its own process; else None.
        local_s: virtual time up to which it has computed; never behind SimPy's clock while it runs.
        waits_for: the reason of its current wait.
        alarm_s: virtual time at which it will next be woken to see whether it has waited too long.
        dies_s: virtual time at which its rank dies.
        beside: for a background activity, the worker's activity whose core it shares.
    """

    # The class is a C structure so that compiled code can use these two attributes in place.
    _fields_ = (("local_s", ctypes.c_double), ("uncharged", ctypes.c_int64))
    __hash__ = object.__hash__  # ctypes makes structures unhashable, but activities are keys of dicts

    def __init__(self, rank: int, name: str, body: Callable[[], None], start_s: float) -> None:
        self.rank = rank
        self.name = name
        self.body = body
        self.local_s = start_s
        self.waits_for: Reason = "its start"
        self.finished = False
        self.dies_s = self.alarm_s = float("inf")
        self.pay: Callable[[float], None] = self.charge  # `now` charges owed and measured seconds through this function
        self.measure: Callable[[], float] | None = None  # if compute is measured: the seconds since the last call
        self.where: Callable[[], object] | None = None
        self.beside: Activity | None = None
        self.wake = lambda: None  # `Engine.spawn` sets this to a function that lets the activity have its next turn
        self.uncharged = 0  # the nesting depth of blocks that cost no virtual time
        self.thread: threading.Thread | None = None  # started when the activity first gets the baton
        self.thread_id = 0  # the system's id of that thread, once it runs
        self.baton = threading.Lock()  # its thread sleeps on this lock, which the engine releases to give it a turn
        self.baton.acquire()
        self._owed_s = 0.0

    def charge(self, seconds: float) -> None:
        """Let `seconds` of virtual time pass."""
        if not self.uncharged:
            self.local_s += seconds

    def owe(self, seconds: float) -> None:
        """Defer a charge of `seconds` until the activity next reads the time; 0 cancels a deferred charge."""
        self._owed_s = seconds

    def now(self) -> float:
        """Return the activity's virtual time in seconds, including deferred charges.

        Raises:
            Died: if its rank has died by then.
        """
        if self._owed_s:
            owed_s, self._owed_s = self._owed_s, 0.0
            self.pay(owed_s)
        if self.measure is not None:
            self.pay(self.measure())
        if self.local_s >= self.dies_s:
            raise Died
        return self.local_s
