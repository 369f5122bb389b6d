"""Holds a rank's snapshots and notes until the run's clock stands still, since they would slow the training's links.

a rank                                          rank 0
fills its outbox, and sets the key "held"    -> pauses the run when an evaluation is due
                                             <- requests a hand-over, in that pause and when the run has ended
sends what it holds, and then an end mark    -> waits for the end marks of all ranks
keeps what it has not begun to send          <- closes the hand-over when all have answered, or when it must stop

A thread answers rank 0, since the rank itself may be blocked in a collective during a pause. Snapshots for which the
memory has no room wait in the temporary folder of the rank's host.
"""

import threading
from collections import deque
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from contextlib import contextmanager, suppress
from dataclasses import replace
from itertools import count

import torch.distributed as dist

from hardware.real.world.snapshots import send_end_mark, send_note
from hardware.real.world.world_store import WorldStore
from harness.core.contract.observation import Note, Observation
from harness.core.serialization.spool import hold_or_spool

HELD = "held"  # this key has a value if some rank has added to its outbox since the last hand-over began
ANSWER_S = 5.0  # the longest wait for the other ranks' byte counts


class Outbox:
    """The snapshots and notes that one rank has yet to send to rank 0. Any thread may use it."""

    def __init__(self, store: WorldStore, rank: int, send_snapshot: Callable[[Observation], None]) -> None:
        self._store = store
        self._rank = rank
        self._send_snapshot = send_snapshot
        self._messages: deque[tuple[Observation | Note, Future[int] | None]] = deque()
        self._sending = threading.Lock()

    def add(self, message: Observation | Note, others_bytes: Future[int] | None = None) -> None:
        """Hold a snapshot or a note. The call waits for no other host.

        Args:
            others_bytes: what the other ranks have sent, if that is to be added to the snapshot's `sent_bytes`.
        """
        if isinstance(message, Observation):
            message = hold_or_spool(message, folder=None)
        self._messages.append((message, others_bytes))
        self._store.put(HELD, None)

    def send_all(self, must_stop: Callable[[], bool] = lambda: False) -> None:
        """Send the messages in their order. Once `must_stop` returns true, the rest stays for a later call."""
        with self._sending:
            while self._messages and not must_stop():
                message, others_bytes = self._messages.popleft()
                if isinstance(message, Observation):
                    self._send_snapshot(_add_bytes(message, others_bytes))
                else:
                    send_note(self._store, message)

    def answer(self, number: int) -> None:
        """Wait until rank 0 has requested the hand-over with this number, and do this rank's part of it."""
        self._store.wait(f"hand-over {number}")
        self.send_all(must_stop=lambda: self._store.has(f"hand-over {number} closed"))
        send_end_mark(self._store, self._rank)

    def answer_in_background(self) -> None:
        """Let a thread answer every hand-over for as long as the store exists."""

        def answer_all() -> None:
            with suppress(dist.DistError):
                for number in count():
                    self.answer(number)

        threading.Thread(target=answer_all, name="outbox", daemon=True).start()


def _add_bytes(snapshot: Observation, others_bytes: Future[int] | None) -> Observation:
    """Return a snapshot with the other ranks' bytes added. They are unknown if one of these ranks has failed."""
    if others_bytes is None or snapshot.sent_bytes is None:
        return snapshot
    try:
        return replace(snapshot, sent_bytes=snapshot.sent_bytes + others_bytes.result(ANSWER_S))
    except TimeoutError:
        return replace(snapshot, sent_bytes=None)


@contextmanager
def request_hand_over(store: WorldStore, number: int) -> Iterator[None]:
    """Ask all ranks to send what they hold. After this block, they begin to send no further message."""
    store.delete(HELD)
    store.put(f"hand-over {number}", None)
    try:
        yield
    finally:
        store.put(f"hand-over {number} closed", None)
