"""Cancels a running evaluation, so that it delays neither the workers nor a run that is asked to stop."""

import math
import signal
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager

WAKE = signal.SIGURG  # ignored by default, so a late signal does no harm


class Cancelled(BaseException):
    """Ends an evaluation. It is a BaseException, so that users' code does not catch it."""


class Cancelling:
    """Holds the deadline after which evaluations are cancelled.

    An evaluation in the main thread is interrupted by a signal, between two operators. An evaluation in another thread
    runs to its end.
    """

    def __init__(self) -> None:
        self._from_s = math.inf  # the deadline, on the clock of `time.perf_counter`
        self._is_armed = False  # whether the main thread is inside of `possible`, where `WAKE` may interrupt it

    def cancel(self, after_s: float = 0.0) -> None:
        """Cancel the evaluation that is running in `after_s` seconds, and all later ones. Any thread may call this."""
        self._from_s = time.perf_counter() + after_s
        if not after_s:
            self._interrupt_evaluation()
        elif after_s < math.inf:
            timer = threading.Timer(after_s, self._interrupt_evaluation)
            timer.daemon = True
            timer.start()

    def check(self, *_: object) -> None:
        """Raise `Cancelled` if the deadline has passed."""
        if time.perf_counter() >= self._from_s:
            self._is_armed = False
            raise Cancelled

    @contextmanager
    def possible(self) -> Iterator[None]:
        """Run a block that, in the main thread, may end at any point with `Cancelled` once the deadline has passed."""
        if threading.current_thread() is not threading.main_thread():
            yield
            return
        previous_handler = signal.signal(WAKE, lambda *_: self.check() if self._is_armed else None)
        try:
            self._is_armed = True
            self.check()
            yield
        finally:
            self._is_armed = False
            signal.signal(WAKE, previous_handler or signal.SIG_DFL)

    def _interrupt_evaluation(self) -> None:
        if self._is_armed:
            signal.pthread_kill(threading.main_thread().ident or 0, WAKE)
