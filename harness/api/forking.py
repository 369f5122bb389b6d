"""Forks the processes of repeated runs from a fork server that has imported torch, but none of the user's code.

The server starts when a run follows a finished run with the same `surroundings`, so a single run leaves no process
behind. It ends when the surroundings change, when its caller ends, or after `server.IDLE_S` without a run.
"""

import atexit
import json
import os
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from multiprocessing import Pipe
from multiprocessing.connection import Connection
from typing import IO, Any

from harness.api.server import as_socket
from harness.data_files.reads import OWN
from harness.data_files.stamps import joined, tree_stamp
from harness.environment.system import is_linux
from harness.libraries import FOLDERS
from harness.records.manifest import folder_stamps
from twinclock_imports import ROOT
from twinclock_imports.shared_names import BEGIN

# A key is the `surroundings` stamp of a finished run. Its value is the idle server, or None if the next run starts one.
_idle: dict[str, _Server | None] = {}


def surroundings(path: list[str]) -> str:
    """Return a stamp of what a new process would inherit and import; "" if this system cannot fork torch safely."""
    if not is_linux():
        return ""
    inherited = [os.getpid(), os.getcwd(), path, dict(os.environ), sorted(os.sched_getaffinity(0)), os.nice(0)]
    # `OWN` names Twinclock's packages. Search all of `path`, since the user's packages may have the same names.
    packages = [os.path.join(folder, name) for folder in dict.fromkeys([ROOT, *path]) for name in OWN]
    code_stamps = [tree_stamp(package, skipped=os.devnull) for package in packages]  # no folder is skipped
    libraries_stamp = folder_stamps(FOLDERS)  # changes when a package is installed or removed
    return joined([json.dumps(inherited), *code_stamps, libraries_stamp])


def note_finished(stamp: str) -> None:
    """Record that a run has finished, so that the next one with the same `surroundings` is forked."""
    if stamp:
        _idle.setdefault(stamp, None)


@atexit.register
def stop() -> None:
    """End the fork server, unless a run is using it."""
    for stamp in list(_idle):
        if server := _idle.pop(stamp, None):
            server.end()


@contextmanager
def forked(stamp: str, request: str, environment: dict[str, str]) -> Iterator[Forked | None]:
    """Yield a forked process that runs `request`; None if the caller has to start a new process itself."""
    try:
        server = _idle.pop(stamp) or _Server(request, environment)
    except KeyError:  # no run with this stamp has finished, or another run is using its server
        server = None
    stop()  # any other idle server has outdated surroundings
    if server is None:
        yield None
        return
    process = None
    try:
        with suppress(EOFError, ConnectionError):  # the server has ended
            process = Forked(server.connection, request)
        yield process
    finally:
        if process:
            process.close()
        is_reusable = process is not None and process.returncode is not None  # the server has reported the run's end
        # Another run may have made an entry for this stamp in the meantime. That entry stays, and this server ends.
        is_stored = is_reusable and _idle.setdefault(stamp, server) is server
        if not is_stored:
            server.end()


class _Server:
    """The caller's handle of a process that runs `server.serve`."""

    def __init__(self, request: str, environment: dict[str, str]) -> None:
        self.connection, server_end = Pipe()
        code = f"{BEGIN}; from harness.api.server import serve; serve({server_end.fileno()})"
        silent: dict[str, Any] = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.DEVNULL)
        with server_end:
            command = [sys.executable, "-u", "-c", code, request]
            fds = [server_end.fileno()]
            self._process = subprocess.Popen(command, env=environment, pass_fds=fds, start_new_session=True, **silent)

    def end(self) -> None:
        self.connection.close()
        self._process.kill()
        self._process.wait()


class Forked:
    """A process that the server has forked, with those attributes of `subprocess.Popen` that a run needs."""

    def __init__(self, connection: Connection, request: str) -> None:
        self._connection = connection
        self.returncode: int | None = None
        their_input, our_input = os.pipe()
        our_output, their_output = os.pipe()
        self.stdin: IO[bytes] = os.fdopen(our_input, "wb")
        self.stdout: IO[bytes] = os.fdopen(our_output, "rb")
        try:
            connection.send(request)
            with as_socket(connection) as unix_socket:
                socket.send_fds(unix_socket, [b"!"], [their_input, their_output])
            self.pid: int = connection.recv()
        except BaseException:
            self.close()
            raise
        finally:
            os.close(their_input)
            os.close(their_output)

    def send_signal(self, number: int) -> None:
        """Send a signal, unless the process has ended."""
        if self.returncode is None and not self._connection.poll():
            with suppress(ProcessLookupError):
                os.kill(self.pid, number)

    def wait(self, timeout: float | None = None) -> int:
        """Return the exit status.

        Raises:
            subprocess.TimeoutExpired: if the process has not ended after this many seconds.
        """
        if self.returncode is None:
            if not self._connection.poll(timeout):
                raise subprocess.TimeoutExpired("twinclock.run", timeout or 0.0)
            try:
                self.returncode = int(self._connection.recv())
            except EOFError, ConnectionError:  # the server was killed
                return -signal.SIGKILL
        return self.returncode

    def close(self) -> None:
        """Close the pipes, which interrupts a process that still runs."""
        self.stdin.close()
        self.stdout.close()
