"""The threads that execute the collectives of one rank in one gloo group, in the order of the calls.

c10d gives every gloo group of a process two threads, each of which executes one collective at a time
(ProcessGroupGloo.cpp, `runLoop`); further collectives wait for a free thread. A barrier also waits for everything that
was called before it. Messages need no thread.
"""

from collections import deque
from collections.abc import Sequence
from functools import partial

from hardware.simulated.communication.exchange import ExchangePart


class GlooThreads:
    """Begins each collective of a rank when one of its `number` threads is free."""

    def __init__(self, number: int) -> None:
        self._number = number
        # Collectives without a thread, and when they were called.
        self._waiting: deque[tuple[ExchangePart, float]] = deque()
        self._running: list[ExchangePart] = []

    def take(self, part: ExchangePart, at_s: float) -> None:
        """Execute a collective that the rank called at `at_s`, as soon as a thread is free."""
        running = self._running = [other for other in self._running if not other.ended.happened]
        if len(running) == self._number:
            self._waiting.append((part, at_s))
            if len(self._waiting) == 1:
                self._await_thread()
            return
        running.append(part)
        if part.name == "barrier" and len(running) > 1:
            self._arrive_after(running[:-1], part, at_s)
        else:
            part.arrive(at_s)

    def _arrive_after(self, before: Sequence[ExchangePart], part: ExchangePart, at_s: float) -> None:
        """Let the rank arrive at a barrier once its earlier collectives have ended."""
        if not before:
            part.arrive(at_s)
            return
        first, *others = before
        first.ended.then(lambda: self._arrive_after(others, part, max(at_s, first.ended.at_s)))

    def _await_thread(self) -> None:
        """Start the oldest queued collective as soon as a running one has ended."""
        oldest = self._waiting[0]
        part, called_s = oldest

        # Every running collective calls this when it ends, and the first one counts.
        def take(ended: ExchangePart) -> None:
            if self._waiting and self._waiting[0] is oldest:  # no other thread has taken this collective
                self._waiting.popleft()
                self.take(part, max(ended.ended.at_s, called_s))
                if self._waiting:
                    self._await_thread()

        for running in self._running:
            running.ended.then(partial(take, running))
