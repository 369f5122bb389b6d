"""The messages of a server. It receives from any worker and answers without waiting, so that latencies overlap."""

from collections import deque
from collections.abc import Callable

import torch
import torch.distributed as dist

from harness.core.contract.deaths import PeersDied
from harness.core.declarations.headers import announced, watch_senders
from harness.core.worker import Worker


def read_values(worker: Worker, part: torch.Tensor, message: torch.Tensor) -> list[float]:
    """Return the values of a small part of a received message, shape (n,). The host waits for its device.

    With fake tensors, the result is the values that the sender has passed to `announce`.
    """
    if worker.sees_values:
        return [part.item()] if len(part) == 1 else part.tolist()
    worker.timing.synchronize()
    return announced(message)


class Correspondence:
    """A server's non-blocking sends and receives, which are in flight to and from all workers at once.

    If a simulated worker of an asynchronous algorithm dies, its next message is no longer expected, and answers to it
    are dropped. So a loop `while workers.expected: workers.receive()` ends with the last living worker. A server that
    must react to a death, since others wait for that worker, calls `wait_for_death` before `receive`.

    Args:
        like: a tensor with the shape and dtype that all workers' messages have.
    """

    def __init__(self, worker: Worker, like: torch.Tensor) -> None:
        self._worker = worker
        self._like = like
        self._spare: list[torch.Tensor] = []  # receive buffers that can be reused
        self._last_inbox: torch.Tensor | None = None  # the receive buffer of the last message
        # The posted receives, oldest first: each buffer, with a function that waits and returns the sender.
        self._coming: deque[tuple[torch.Tensor, Callable[[], int]]] = deque()
        self._sent: dict[int, list[tuple[torch.Tensor, dist.Work | None]]] = {}  # sends that may be in flight, by rank
        self._arrived: list[tuple[torch.Tensor, dist.Work | None]] = []  # complete sends that still need `wait`
        # The rest is used only in runs with deaths.
        self._living = set(range(0, worker.num_workers, worker.program.preflight.replica_size))  # the replicas' leaders
        self._mortal = set[int]()  # the workers that `hardware.deaths` names
        if not worker.program.algorithm.synchronous:
            self._mortal = self._living & worker.asynchronous.mortal_ranks
        self._owing = set[int]()  # the living workers from which a message is expected
        self._last_peer: int | None = None  # the worker of the last `send` or `receive`
        self._next_source: int | None = None  # the sender of the next message, if that has arrived
        self._num_abandoned = 0  # a receive cannot be cancelled, so one stays posted for each dead worker

    def expect(self, rank: int | None = None) -> None:
        """Begin to receive one more message, from any worker.

        Args:
            rank: the worker that owes the message, which matters only if it dies. The default is the worker of the last
                `send` or `receive`. If that worker already owes a message, it is the first worker that owes none.
        """
        self._settle()
        inbox = self._spare.pop() if self._spare else torch.empty_like(self._like)
        if self._mortal:
            self._note_debt(rank)
            watch_senders(inbox, self._owing)
        self._coming.append((inbox, self._worker.asynchronous.begin_receive(inbox)))

    @property
    def expected(self) -> int:
        """The number of messages still to come. If all their senders may die, this waits for a message or deaths."""
        while self._owing and self._owing <= self._mortal and self.wait_for_death() is not None:
            pass
        return len(self._coming) - self._num_abandoned

    def may_die(self, rank: int) -> bool:
        """Return whether `hardware.deaths` names this worker, so that others should stay to take over its work."""
        return rank in self._mortal

    def wait_for_death(self) -> int | None:
        """Wait until the next message has arrived, or a worker that owes one has died. Without deaths, do nothing.

        Returns:
            the rank of the dead worker; None if `receive` has a message.

        Raises:
            PeersDied: if no worker is left.
        """
        if not self._mortal or self._next_source is not None:
            return None
        try:
            _, wait = self._coming[0]
            self._next_source = wait()
        except PeersDied as error:
            if error.is_pending:  # the receive stays posted
                self._num_abandoned += 1
            else:  # the worker has died while its message was in flight
                self._coming.popleft()
            return self.give_up_worker(error)
        return None

    def give_up_worker(self, error: PeersDied) -> int:
        """Forget the worker whose death has made a receive fail, and return its rank.

        Raises:
            PeersDied: if the run cannot go on, since the algorithm is synchronous or no worker is left.
        """
        rank = min(error.dead)
        self._living.discard(rank)
        if rank not in self._mortal or not self._living:
            raise error
        self._owing.discard(rank)
        self._sent.pop(rank, None)
        return rank

    def receive(self) -> tuple[int, torch.Tensor]:
        """Wait for the next message from any worker. Earlier sends to that worker are complete by then.

        Returns:
            the rank of the sender, and the message. The next call overwrites the message.
        """
        if self._last_inbox is not None:
            self._spare.append(self._last_inbox)
        while self._mortal and self.wait_for_death() is not None:
            pass
        message, wait = self._coming.popleft()
        source = wait() if self._next_source is None else self._next_source
        self._next_source = None
        self._owing.discard(source)
        self._last_peer = source
        self._last_inbox = message
        self._arrived += self._sent.pop(source, [])
        return source, message

    def read(self, part: torch.Tensor, message: torch.Tensor | None = None) -> list[float]:
        """Return the values of a small part of a message, such as its header; see `read_values`.

        Args:
            message: the tensor that holds the message; None for the message that `receive` returned last.
        """
        message = self._last_inbox if message is None else message
        assert message is not None
        return read_values(self._worker, part, message)

    def send(self, rank: int, message: torch.Tensor, tag: int = 0) -> None:
        """Begin to send a message. The tensor must not change any more."""
        self._last_peer = rank
        self._sent.setdefault(rank, []).append((message, dist.isend(message, rank, tag=tag)))

    def close(self) -> None:
        """Wait until all messages have been sent."""
        for sent in self._sent.values():
            self._arrived += sent
        self._sent = {}
        self._settle()

    def _note_debt(self, rank: int | None) -> None:
        """Record which worker owes the message that `expect` has been called for."""
        if rank is None:
            owing_none = self._living - self._owing
            rank = self._last_peer if self._last_peer in owing_none else min(owing_none, default=None)
        if rank is not None:
            self._owing.add(rank)

    def _settle(self) -> None:
        """Free the sent messages that have arrived. This is called when no worker waits for an answer."""
        for _, work in self._arrived:
            assert work is not None  # None only for a rank outside the group
            try:
                work.wait()
            except PeersDied as error:
                if not error.dead <= self._mortal:
                    raise
        self._arrived = []
