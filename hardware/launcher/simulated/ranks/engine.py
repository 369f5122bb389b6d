"""The engine of a rank's process: it keeps the rank's clock, and sends requests to the launcher."""

import os
import pickle
import sys
import threading
import time
from array import array
from typing import Any, NoReturn

from hardware.launcher.simulated.ranks.arena import ArenaParcel
from hardware.launcher.simulated.ranks.wire import Ended, Wire
from hardware.simulated.engine.activity import Activity, Signal
from hardware.simulated.engine.code_place import CodePlace, code_place
from harness.errors import TwinclockError

_END_S = 10.0  # seconds of this machine after which a rank ends by itself if the launcher has gone
_FORGOTTEN = 100  # the launcher is told of dropped signals once there are more than this
_MAIN_THREAD = threading.main_thread().ident  # a forked rank keeps the id of the launcher's main thread


class KnownSignal(Signal):
    """An event that the rank and the launcher both know by its number. The launcher's is freed after the rank's."""

    __slots__ = ("_engine", "number")

    def __init__(self, engine: RankEngine, number: int) -> None:
        super().__init__()
        self._engine = engine
        self.number = number

    def __del__(self) -> None:
        self._engine.forget(self.number)


class RankPart:
    """The rank's part in an exchange.

    Args:
        parcel: the tensors that it gives and gets.
        is_message: whether it is one side of a message, not a part in a collective.

    Attributes:
        ended: happens when the rank learns that its part has ended.
        peer: the group's rank on the other side of a message, once that is known.
    """

    def __init__(self, ended: KnownSignal, parcel: ArenaParcel, is_message: bool, peer: int | None) -> None:
        self.ended = ended
        self.parcel = parcel
        self.is_message = is_message
        self.peer = peer


class RankEngine:
    """A stand-in for `Engine` in the process of a rank.

    `tell` adds a request to a batch. `ask` sends the batch over the wire, and waits for the launcher's `Proxy`.

    Attributes:
        current: the rank's main activity. Other threads of the rank read its clock, and cost no time.
    """

    def __init__(self, rank: int, name: str, dies_s: float, wire: Wire) -> None:
        self.current = Activity(rank, name, body=lambda: None, start_s=0.0)
        self.current.dies_s = dies_s
        self._wire, self._lock = wire, threading.RLock()  # threads of the script may send requests too
        self._requests: list[tuple] = []  # the batch; a request is a name followed by arguments
        self._forgotten: list[int] = []  # the numbers of dropped signals that the launcher still keeps
        self._spent = array("d")  # the pairs of times from `spend` that are not yet in the batch
        self._place = CodePlace()  # the line of the user's code that the launcher was last told
        # Parts by the number of their signal. A part that times out ends before its results arrive, hence two dicts.
        self._moving: dict[int, RankPart] = {}  # those whose results have yet to be copied out of the arena
        self._ending: dict[int, RankPart] = {}  # those whose signal `ended` has yet to happen
        self._count = 0  # the number of the newest signal
        self._launcher = os.getppid()

    def signal(self) -> KnownSignal:
        """Return a signal with a number of its own."""
        self._count += 1
        return KnownSignal(self, self._count)

    def forget(self, number: int) -> None:
        """Let the launcher drop a signal. The garbage collector calls this at any time."""
        self._forgotten.append(number)

    def begin(self, part: RankPart) -> None:
        """Register a part in an exchange, so that later answers of the launcher can move its values and end it."""
        self._moving[part.ended.number] = self._ending[part.ended.number] = part

    def spend(self, first: float, second: float) -> None:
        """Queue a computation: the seconds to launch it and to run it on a GPU, or its begin and end on a host."""
        self._spent.append(first)
        self._spent.append(second)

    def spend_until(self, begin_s: float, end_s: float) -> None:
        """Note that the rank has computed from `begin_s` to `end_s`; adjoining intervals become one."""
        if self._spent and self._spent[-1] == begin_s:
            self._spent[-1] = end_s
        else:
            self.spend(begin_s, end_s)

    def now_s(self) -> float:
        """Return the rank's virtual time."""
        return self.current.now() if in_main_thread() else self.current.local_s

    def tell(self, request: str, *arguments: Any) -> None:
        """Queue a request, which is sent to the launcher with the next `ask`."""
        self.now_s()  # reading the clock charges the work that is still owed, which must come before this request
        if self._spent:
            self._requests.append(("spend", self._spent.tobytes()))
            self._spent = array("d")
        self._requests.append((request, *arguments))

    def tell_place(self) -> None:
        """Tell the launcher at which line of the user's code the rank is, for messages."""
        place = self.place()
        if place != self._place:
            self._place = place
            self._requests.append(("place", *place))

    def ask(self, request: str, *arguments: Any) -> Any:
        """Send the batch with one more request, and return the launcher's answer to that.

        Raises:
            Exception: an error of torch's that the launcher has raised, and that a script may catch.
        """
        with self._lock:
            self.tell_place()
            if len(self._forgotten) > _FORGOTTEN:
                numbers, self._forgotten = self._forgotten, []
                self._requests.append(("forget", numbers))
            self.tell(request, *arguments)
            requests, self._requests = self._requests, []
            self.current.local_s, error, answer = self._exchange(requests)
        if self.current.measure is not None and in_main_thread():
            self.current.measure()  # restarts the stopwatch of computing time, so that this wait is not charged
        if error is not None:
            raise pickle.loads(error)
        return answer

    def ask_aside(self, request: str, *arguments: Any) -> None:
        """Send one request, and leave the batch and the rank's clock alone. Any thread may call this at any time."""
        with self._lock:
            self._exchange([(request, *arguments)])

    def _exchange(self, requests: list[tuple]) -> tuple[float, bytes | None, Any]:
        """Send requests, apply the launcher's news of parts, and return the rank's time, pickled error and answer."""
        try:
            self._wire.send(requests)
            local_s, moved, ended, error, answer = self._wire.receive()
        except Ended:
            if os.getppid() != self._launcher:  # the launcher has died: give its guard process time to kill us all
                time.sleep(_END_S)
            os._exit(1)
        for number, peer, sparse, is_made_up in moved:
            part = self._moving.pop(number)
            part.peer = peer
            part.parcel.unpack(sparse, is_made_up)
        for number, at_s in ended:
            self._ending.pop(number).ended.happen(at_s)
        return local_s, error, answer

    def poll(self, signal: Signal) -> bool:
        """Return whether a signal has happened by now; if not, asking takes virtual time, as in `Engine.poll`."""
        return self.ask("poll", signal.number if isinstance(signal, KnownSignal) else 0)  # signal 0 never happens

    def sleep(self, seconds: float) -> None:
        """Let virtual time pass, and the other ranks catch up."""
        self.ask("sleep", float(seconds))

    def place(self) -> CodePlace:
        """Return where in the user's code the calling thread is."""
        return code_place(sys._getframe())

    def fail(self, message: str) -> NoReturn:
        """End the run with an error."""
        self.ask("fail", message)
        raise AssertionError  # the launcher never answers this request

    def refuse(self, error: TwinclockError) -> NoReturn:
        """End the run with an error."""
        raise error


def in_main_thread() -> bool:
    """Return whether the calling thread is the main thread, and not one that the script has started."""
    return threading.get_ident() == _MAIN_THREAD
