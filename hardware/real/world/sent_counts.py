"""Lets a rank under a launcher read how many bytes other ranks have sent, without a cost to their messages.

a rank                           a thread of the rank that it asks
bytes <rank>/<number>         -> reads its count
                              <- bytes <rank>/<number> sent
"""

import threading
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future
from contextlib import contextmanager, suppress
from itertools import count
from queue import Queue

import torch.distributed as dist

from hardware.real.world.world_store import WorldStore

JOIN_S = 1.0  # seconds to wait for the thread's end; a rank may have died in the middle of a question


def ask_sent_bytes(store: WorldStore, ranks: Sequence[int]) -> int:
    """Return the sum of the bytes that these ranks have sent. Rank 0 ends the run if one of them has died."""
    keys = [_send_question(store, rank, wants_answer=True) for rank in ranks]
    return sum(store.take(f"{key} sent") for key in keys)


class BackgroundQuestions:
    """Asks some ranks for their bytes in a thread, since a server that waited for them would hold up its workers."""

    def __init__(self, store: WorldStore, ranks: Sequence[int]) -> None:
        self._store = store
        self._ranks = ranks
        self._answers: Queue[Future[int]] = Queue()
        threading.Thread(target=self._ask_all, name="questions", daemon=True).start()

    def ask(self) -> Future[int]:
        """Return a future for the ranks' total bytes. Each rank reads its count when the question arrives."""
        answer: Future[int] = Future()
        self._answers.put(answer)
        return answer

    def wait(self) -> None:
        """Wait until all questions are answered."""
        self._answers.join()

    def _ask_all(self) -> None:
        while True:
            answer = self._answers.get()
            with suppress(dist.DistError):  # without a store, the run has failed
                answer.set_result(ask_sent_bytes(self._store, self._ranks))
            self._answers.task_done()


@contextmanager
def answer_questions(store: WorldStore, rank: int, read_bytes: Callable[[], int]) -> Iterator[None]:
    """Let a thread of this rank answer `ask_sent_bytes` until the context ends."""

    def answer() -> None:
        with suppress(dist.DistError):
            for number in count():
                key = f"bytes {rank}/{number}"
                if not store.take(key):  # the value False ends this thread
                    return
                store.put(f"{key} sent", read_bytes())

    thread = threading.Thread(target=answer, name="sent bytes", daemon=True)
    thread.start()
    try:
        yield
    finally:
        with suppress(dist.DistError):
            _send_question(store, rank, wants_answer=False)
            thread.join(JOIN_S)


def _send_question(store: WorldStore, rank: int, wants_answer: bool) -> str:
    """Ask a rank for its bytes or, without `wants_answer`, end its answering thread. Return the question's key."""
    number = store.add(f"bytes {rank}", 1) - 1
    key = f"bytes {rank}/{number}"
    store.put(key, wants_answer)
    return key
