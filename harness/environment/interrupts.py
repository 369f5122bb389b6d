"""Turns Ctrl-C and SIGTERM into a `KeyboardInterrupt` that is not lost while a command starts.

An import is a bad place for that exception. Compiled modules swallow it, turn it into an `ImportError` or abort, and a
half-imported library is of no use to the clean-up. So a signal is only noted during an import, and raised when the
outermost import ends. A second Ctrl-C does not wait for that. This module imports nothing heavy.
"""

import signal
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from types import FrameType, TracebackType
from typing import Any

from harness.environment.child_signals import reset_sigterm_in_forks

PATIENCE_S = 5.0  # an import that goes on for longer after a signal is interrupted all the same
REPEAT_S = 5.0  # a SIGTERM that comes this soon after another one is taken for a copy of it
_noted: list[int] = []  # the signals that this process has received


def handle_interrupts() -> None:
    """Let Ctrl-C and SIGTERM end this command with status 130. Call it before the imports; a repetition is harmless."""
    if signal.getsignal(signal.SIGINT) is signal.default_int_handler:  # a shell's background jobs ignore Ctrl-C
        signal.signal(signal.SIGINT, interrupt)
    if signal.signal(signal.SIGTERM, interrupt) is not interrupt:  # it returns the old handler: this is the first call
        reset_sigterm_in_forks()
        sys.excepthook = _make_quiet_hook(sys.excepthook)


def interrupt(number: int, frame: FrameType | None) -> None:
    """Handle a signal by raising `KeyboardInterrupt`, either now or at the end of the import that is under way."""
    _noted.append(number)
    import_frame = _find_outermost_import(frame)
    if import_frame is None or (number == signal.SIGINT and import_frame.f_trace is _raise_on_return):
        raise KeyboardInterrupt
    # Python has no hook for the end of an import, but it tells a frame's trace function when the frame returns.
    import_frame.f_trace = _raise_on_return
    sys.settrace(lambda *_: None)  # a frame's trace function is called only while the thread has one too
    if signal.getitimer(signal.ITIMER_REAL)[0] == 0:  # limit the wait, unless a timer is running already
        signal.signal(signal.SIGALRM, signal.default_int_handler)
        signal.setitimer(signal.ITIMER_REAL, PATIENCE_S)


@contextmanager
def remember_interrupts() -> Iterator[None]:
    """Raise `KeyboardInterrupt` after a block in which a signal came, even if a bare `except:` has caught the first."""
    num_earlier = len(_noted)
    try:
        yield
    except Exception:
        if len(_noted) == num_earlier:
            raise
    if len(_noted) > num_earlier:
        raise KeyboardInterrupt


@contextmanager
def ignore_repeated_sigterm() -> Iterator[None]:
    """Run a block whose clean-up a second SIGTERM does not interrupt. Slurm and torchrun may each send one."""
    if threading.current_thread() is not threading.main_thread() or signal.getsignal(signal.SIGTERM) is not interrupt:
        yield
        return
    deaf_until_s = 0.0

    def interrupt_once(number: int, frame: FrameType | None) -> None:
        nonlocal deaf_until_s
        if time.monotonic() >= deaf_until_s:
            deaf_until_s = time.monotonic() + REPEAT_S
            interrupt(number, frame)

    signal.signal(signal.SIGTERM, interrupt_once)
    try:
        yield
    finally:
        signal.signal(signal.SIGTERM, interrupt)


def _find_outermost_import(frame: FrameType | None) -> FrameType | None:
    outermost = None
    while frame is not None:
        if frame.f_code.co_filename.startswith("<frozen importlib._bootstrap"):
            outermost = frame
        frame = frame.f_back
    return outermost


def _raise_on_return(frame: FrameType, event: str, argument: object) -> Any:
    if event == "return":  # also if the import fails. Python ends the tracing when a trace function raises
        signal.setitimer(signal.ITIMER_REAL, 0)
        raise KeyboardInterrupt
    return _raise_on_return


def _make_quiet_hook(previous_hook: Callable[..., object]) -> Callable[..., None]:
    """Return a `sys.excepthook` that reports an interrupt in one word, for the time before a command catches it."""

    def report(kind: type[BaseException], error: BaseException, trace: TracebackType | None) -> None:
        if issubclass(kind, KeyboardInterrupt):
            print("interrupted", file=sys.stderr)
            sys.exit(130)
        previous_hook(kind, error, trace)

    return report
