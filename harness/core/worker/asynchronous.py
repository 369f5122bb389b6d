"""`worker.asynchronous`: messages from any rank, and background activities. A replayed run repeats their order."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import copy_context
from functools import partial

import torch
import torch.distributed as dist

from harness.core.contract.coordination import turn_of
from harness.core.contract.interleaving import Decisions
from harness.core.contract.place import Place
from harness.core.worker.synchronization import Synchronization


class Asynchronous:
    """One worker's operations whose order depends on timing, and is therefore recorded for replay."""

    def __init__(self, place: Place, sources: Decisions, turns: Decisions, synchronization: Synchronization) -> None:
        self._place = place
        self._sources = sources  # records or replays the sender of each message
        self._turns = turns  # records or replays which thread gets each turn
        self._synchronization = synchronization

    @property
    def mortal_ranks(self) -> frozenset[int]:
        """The ranks that `hardware.deaths` names. Real hardware has none, since its run ends when a process dies."""
        return self._place.mortal_ranks

    def receive(self, tensor: torch.Tensor, tag: int = 0) -> int:
        """Receive the next message from any rank; a replayed run receives them in the order of the recorded one.

        Returns:
            the rank of the sender, whose message is written into `tensor`.
        """
        return self.begin_receive(tensor, tag)()

    def begin_receive(self, tensor: torch.Tensor, tag: int = 0) -> Callable[[], int]:
        """Begin to `receive` without waiting, so that messages of several senders can be in flight at once.

        Returns:
            a function that waits for the message and returns the rank of its sender. Call these functions in the order
            in which the receives began.
        """
        source = self._sources.take()  # None, which means any rank, unless the run is replayed
        work = dist.irecv(tensor, source, tag=tag)
        assert work is not None  # irecv returns None only for a rank outside the group

        def wait() -> int:
            work.wait()
            sender = work._source_rank() if source is None else source
            self._sources.note(sender)
            return sender

        return wait

    def background(self, activity: Callable[[], None]) -> None:
        """Run a function of this worker in the background, such as a server or passive averaging."""
        self._place.background(partial(copy_context().run, activity))  # the copied context holds the rank's buffers

    @contextmanager
    def turn(self) -> Iterator[None]:
        """Run a block under a lock that the worker shares with its background activity.

        A replayed run enters these blocks in the order of the recorded one. Only one background activity may take
        turns.
        """
        caller = int(self._synchronization.in_background())  # 0 for the worker, 1 for its background activity
        waits = True
        while waits:  # in a replay, release the lock and try again until it is the caller's turn
            with self._synchronization.lock(turn_of(self._place.rank)):
                if self._turns.foreseen() in (None, caller):  # None unless the run is replayed
                    self._turns.decide(caller)
                    waits = False
                    yield
