"""Holds a rank's snapshots and notes until the run's clock stands still, since they would slow the training's links.

a rank                                  rank 0
trains, and fills its outbox         -> held, so that rank 0 pauses the run when an evaluation is due
                                     <- hand-over <n>, with a time limit: in a pause, and when the run has ended
sends what it holds (snapshots.py)   ->
its rank, after the last snapshot    -> evaluates, once all ranks have sent theirs

A thread answers rank 0, since the rank itself may be blocked in a collective during a pause. Snapshots for which the
memory has no room wait in the temporary folder of the rank's host.
"""

import math
import threading
import time
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from itertools import count

import torch.distributed as dist

from hardware.real.world.snapshots import send_end_mark, send_note
from hardware.real.world.world_store import WorldStore
from harness.core.contract.observation import Note, Observation
from harness.core.serialization.spool import hold_or_spool

HELD = "held"  # this key has a value if some rank has added to its outbox since the last hand-over began


class Outbox:
    """The snapshots and notes that one rank has yet to send to rank 0. Any thread may use it."""

    def __init__(self, store: WorldStore, rank: int, send_snapshot: Callable[[Observation], None]) -> None:
        self._store = store
        self._rank = rank
        self._send_snapshot = send_snapshot
        self._messages: deque[Observation | Note] = deque()
        self._sending = threading.Lock()

    def add(self, message: Observation | Note) -> None:
        """Hold a snapshot or a note. The call waits for no other host."""
        if isinstance(message, Observation):
            message = hold_or_spool(message, folder=None)
        self._messages.append(message)
        self._store.put(HELD, None)

    def send_all(self, limit_s: float = math.inf) -> None:
        """Send the messages in their order. Those that have not begun within `limit_s` stay for a later call."""
        deadline_s = time.monotonic() + limit_s
        with self._sending:
            while self._messages and time.monotonic() < deadline_s:
                message = self._messages.popleft()
                if isinstance(message, Observation):
                    self._send_snapshot(message)
                else:
                    send_note(self._store, message)

    def answer(self, number: int) -> None:
        """Wait until rank 0 has requested the hand-over with this number, and do this rank's part of it."""
        self.send_all(limit_s=self._store.get(f"hand-over {number}"))
        send_end_mark(self._store, self._rank)

    def answer_in_background(self) -> None:
        """Let a thread answer every hand-over for as long as the store exists."""

        def answer_all() -> None:
            with suppress(dist.DistError):
                for number in count():
                    self.answer(number)

        threading.Thread(target=answer_all, name="outbox", daemon=True).start()


def request_hand_over(store: WorldStore, number: int, limit_s: float) -> None:
    """Ask all ranks to send what they hold, and to begin no further message after `limit_s`."""
    store.delete(HELD)
    store.put(f"hand-over {number}", limit_s)
