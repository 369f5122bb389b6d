"""Redirects the output of a sweep's job, including its workers and libraries, to a log file."""

import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager, redirect_stderr, redirect_stdout, suppress
from pathlib import Path

from rich.console import Console

from hardware.real.workers.output import LOG_VARIABLE
from harness.environment.hidden import scrubbed
from harness.environment.screen import is_screen
from harness.errors import UserError, unwritable
from harness.terminal.console import Terminal

LOG = "log.txt"  # the log's name in the folder of a job


@contextmanager
def redirect_output(path: Path) -> Iterator[None]:
    """In this block, append the output of this process and its child processes to a file.

    Raises:
        UserError: if the file cannot be written.
    """
    try:
        file = path.open("a", encoding="utf-8", buffering=1)
    except OSError as error:
        raise UserError(unwritable(path, error)) from error
    with file, _redirect_descriptors(file.fileno()), redirect_stdout(file), redirect_stderr(file):
        os.environ[LOG_VARIABLE] = str(path)
        try:
            yield
        finally:
            del os.environ[LOG_VARIABLE]
            _scrub(path)


def _scrub(path: Path) -> None:
    """Remove from a log the values that settings took from environment variables, whichever code printed them."""
    with suppress(OSError):
        text = path.read_bytes().decode("utf-8", "surrogateescape")
        if (cleaned := scrubbed(text)) != text:
            path.write_bytes(cleaned.encode("utf-8", "surrogateescape"))


@contextmanager
def _redirect_descriptors(target: int) -> Iterator[None]:
    """Redirect standard output and error of native code and of child processes."""
    sys.stdout.flush()
    sys.stderr.flush()
    originals = {number: os.dup(number) for number in (1, 2)}
    try:
        for number in originals:
            os.dup2(target, number)
        yield
    finally:
        for number, copy in originals.items():
            os.dup2(copy, number)
            os.close(copy)


@contextmanager
def terminal() -> Iterator[Console | None]:
    """Yield a console on standard output's terminal, which survives later redirections; None without a terminal."""
    if not is_screen(sys.stdout):
        yield None
        return
    with keep_output() as console:
        yield console


@contextmanager
def keep_output() -> Iterator[Terminal]:
    """Yield a console on the present standard output, which survives later redirections."""
    try:
        descriptor = os.dup(sys.stdout.fileno())
    except AttributeError, OSError:  # the output is an object in memory, which no redirection changes
        descriptor = None
    if descriptor is None:
        yield Terminal(file=sys.stdout)
        return
    with os.fdopen(descriptor, "w", encoding="utf-8") as file:
        yield Terminal(file=file)
