"""Divides the signals of a terminal or a scheduler between a command and its child processes."""

import os
import signal
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager


def ignore_sigterm() -> None:
    """Let SIGTERM have no effect on this process. Unlike `SIG_IGN`, this does not pass on to its child processes."""
    signal.signal(signal.SIGTERM, lambda *_: None)
    signal.siginterrupt(signal.SIGTERM, False)  # native code may not expect that a system call is interrupted
    reset_sigterm_in_forks()


def reset_sigterm_in_forks() -> None:
    """Let SIGTERM end the forks of this process, whichever handler this process has.

    A dataset's `multiprocessing.Pool` ends its processes with SIGTERM, and hangs if they survive it. The signal is
    blocked during a fork, so that it cannot reach the child before the handler is reset.
    """
    pid = os.getpid()
    forking = threading.local()

    def block() -> None:
        forking.mask = signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])

    def unblock() -> None:
        signal.pthread_sigmask(signal.SIG_SETMASK, forking.mask)

    def reset() -> None:
        if os.getppid() == pid:  # a child's own handler passes on to its children as usual
            signal.signal(signal.SIGTERM, signal.SIG_DFL)
        unblock()

    os.register_at_fork(before=block, after_in_parent=unblock, after_in_child=reset)


@contextmanager
def pass_on_suspension(send_signal: Callable[[int], None]) -> Iterator[None]:
    """In this block, pass Ctrl-Z and the resume on to processes that the terminal does not reach."""
    if threading.current_thread() is not threading.main_thread() or signal.getsignal(signal.SIGTSTP) != signal.SIG_DFL:
        yield
        return

    def suspend(*_: object) -> None:
        send_signal(signal.SIGSTOP)
        signal.signal(signal.SIGTSTP, signal.SIG_DFL)
        try:
            signal.raise_signal(signal.SIGTSTP)  # returns when this process continues
        finally:
            signal.signal(signal.SIGTSTP, suspend)
            send_signal(signal.SIGCONT)

    signal.signal(signal.SIGTSTP, suspend)
    try:
        yield
    finally:
        signal.signal(signal.SIGTSTP, signal.SIG_DFL)
