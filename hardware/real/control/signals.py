"""Handles signals in the process that runs workers."""

import os
import signal
import threading
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from multiprocessing.connection import wait
from multiprocessing.process import BaseProcess
from typing import Any

from harness.environment.child_signals import pass_on_suspension
from harness.environment.interrupts import interrupt


@contextmanager
def terminable() -> Iterator[None]:
    """Let SIGTERM end a run as Ctrl-C does, keeping all snapshots so far, unless SIGTERM has a handler already."""
    if threading.current_thread() is not threading.main_thread() or callable(signal.getsignal(signal.SIGTERM)):
        yield
        return
    before = signal.signal(signal.SIGTERM, interrupt)
    try:
        yield
    finally:
        signal.signal(signal.SIGTERM, before or signal.SIG_DFL)  # None stands for a handler that Python did not install


@contextmanager
def deaf() -> Iterator[None]:
    """Ignore Ctrl-C and SIGTERM during the clean-up, which takes seconds at most."""
    if threading.current_thread() is not threading.main_thread():
        yield
        return
    with _handle_stop_signals(signal.SIG_IGN):
        yield


@contextmanager
def deferred() -> Iterator[list[int]]:
    """Defer Ctrl-C and SIGTERM while the result of a run is saved, which takes seconds at most.

    Yields:
        the signals that arrived, for the caller to act on.
    """
    received: list[int] = []
    if threading.current_thread() is not threading.main_thread():
        yield received
        return
    with _handle_stop_signals(lambda number, _: received.append(number)):
        yield received


@contextmanager
def _handle_stop_signals(new_handler: Any) -> Iterator[None]:
    before = {number: signal.signal(number, new_handler) for number in (signal.SIGINT, signal.SIGTERM)}
    try:
        yield
    finally:
        for number, handler in before.items():
            signal.signal(number, handler or signal.SIG_DFL)


@contextmanager
def suspending(processes: Sequence[BaseProcess]) -> Iterator[None]:
    """In this block, pass Ctrl-Z and the resume on to some processes, which may have left this terminal."""

    def send_signal(number: int) -> None:
        for process in processes:
            if process.pid and not wait([process.sentinel], 0):  # the process has started, and has not ended
                with suppress(ProcessLookupError):
                    os.kill(process.pid, number)

    with pass_on_suspension(send_signal):
        yield
