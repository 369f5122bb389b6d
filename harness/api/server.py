"""The fork server, which imports torch once and forks a process for each run. `forking.py` is its client."""

import json
import os
import socket
import sys
import warnings
from contextlib import suppress
from importlib import invalidate_caches
from multiprocessing.connection import Connection
from typing import NoReturn

from harness.environment.importing import import_without_collecting

IDLE_S = 600.0  # the server ends after this long without a request
IMPORTED = ("harness.commands.run.start", "hardware.simulated.machine")  # slow imports, which every fork inherits


def serve(descriptor: int) -> NoReturn:
    """Fork a process for each request on the socket `descriptor`, and answer with its pid and later its exit status."""
    sys.path += [folder for folder in json.loads(sys.argv[1])["path"] if folder not in sys.path]
    for module in ("harness.api.process", *IMPORTED):
        import_without_collecting(module)
    with Connection(descriptor) as connection, suppress(EOFError, ConnectionError):
        while connection.poll(IDLE_S):
            sys.argv[1] = connection.recv()  # `process.main` reads its request from there
            # Ignore Python's warning about forking with threads, which are only numpy's idle ones.
            with as_socket(connection) as unix_socket, warnings.catch_warnings(action="ignore"):
                _, streams, _, _ = socket.recv_fds(unix_socket, bufsize=1, maxfds=2)  # the run's input and output
                pid = os.fork()
            if pid == 0:
                connection.close()
                _run(*streams)
            for stream in streams:
                os.close(stream)
            connection.send(pid)
            connection.send(os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]))
    os._exit(0)


def _run(input_: int, output: int) -> NoReturn:
    """Do a run in the forked process, after resetting it to the state of a new process."""
    os.setsid()
    for source, number in ((input_, 0), (output, 1), (output, 2)):  # standard input, output and error
        os.dup2(source, number)
    os.close(input_)
    os.close(output)
    invalidate_caches()  # the user may have written new modules since the server has started
    # `serve` has imported both modules. Without a new seed, every fork would draw the same numbers from numpy.
    sys.modules["numpy"].random.seed()
    sys.modules["harness.api.process"].main()
    sys.exit()


def as_socket(connection: Connection) -> socket.socket:
    """Return a second handle of a connection, which can pass file descriptors."""
    return socket.socket(fileno=os.dup(connection.fileno()))
