"""Lets SIGUSR1 and SIGUSR2, by which Slurm and submitit announce the end of a job, do what SIGTERM does."""

import signal
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from types import FrameType

from harness.environment.interrupts import interrupt

USER_SIGNALS = (signal.SIGUSR1, signal.SIGUSR2)


@contextmanager
def as_sigterm() -> Iterator[None]:
    """Forward these signals to the block's SIGTERM handler. While it has none, they raise `KeyboardInterrupt`.

    The signals' previous handlers are called after the block, so submitit requeues its job once the run has saved.
    """
    if threading.current_thread() is not threading.main_thread():
        yield
        return
    received = list[int]()
    outer_handler = signal.getsignal(signal.SIGTERM)

    def handle(number: int, frame: FrameType | None) -> None:
        received.append(number)
        if signal.getsignal(signal.SIGTERM) == outer_handler:  # the block has no handler of its own yet
            interrupt(number, frame)
        else:
            signal.raise_signal(signal.SIGTERM)

    old_handlers = {number: signal.signal(number, handle) for number in USER_SIGNALS}
    try:
        yield
    finally:
        for number, handler in old_handlers.items():
            signal.signal(number, handler or signal.SIG_DFL)  # None stands for a handler that Python has not set
        for number, handler in old_handlers.items():
            if number in received and callable(handler):
                handler(number, None)
