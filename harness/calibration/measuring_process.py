"""Runs measurements in a process of their own, which can be killed even in native code, together with its workers.

The process does not import the caller's main script, and so neither do its workers. One process serves all
measurements, since it takes seconds to import torch and to compile the probes.
"""

import os
import shutil
import signal
import subprocess
import sys
import weakref
from collections.abc import Callable, Iterator
from contextlib import suppress
from multiprocessing import Pipe, util
from multiprocessing.connection import Connection
from typing import Any

from harness.environment.devices import hide_devices
from harness.environment.hash_seed import get_seed_environment
from harness.environment.parent import die_with_parent
from harness.environment.system import is_linux
from harness.errors import TwinclockError, Unexpected
from twinclock_imports.shared_names import BEGIN


class MeasuringProcess:
    """A process that runs the functions that it is sent, one at a time. It ends with the thread that created it.

    Attributes:
        connection: accepts a function without arguments, and answers with (result, error), one of which is None.
        kill: a function that kills the process and its workers. It also runs when this object is collected.
    """

    def __init__(self) -> None:
        self.connection, child_end = Pipe()
        path = [os.path.abspath(folder) for folder in sys.path]
        call = f"serve({child_end.fileno()}, {os.getpid()})"
        code = f"{BEGIN}; sys.path += {path!r}; from {__name__} import serve; {call}"
        with child_end:
            self._process = subprocess.Popen(
                [sys.executable, "-P", "-c", code],  # -P keeps the working directory out of `sys.path`
                env=os.environ | get_seed_environment(),
                stdin=subprocess.DEVNULL,
                pass_fds=[child_end.fileno()],
                process_group=0,  # Ctrl-C reaches only the caller, and one signal kills the process and its children
            )
        self.folders: list[str] = []  # temporary folders that a killed process cannot remove
        self.kill = weakref.finalize(self, _kill_group, self._process, self.connection, self.folders)


def _kill_group(process: subprocess.Popen, connection: Connection, folders: list[str]) -> None:
    """Kill the process and its group. Workers that have left the group die with their parent."""
    with suppress(ProcessLookupError, PermissionError):  # macOS refuses to signal a group of zombies
        os.killpg(process.pid, signal.SIGKILL)
    process.wait()
    connection.close()
    for folder in folders:
        shutil.rmtree(folder, ignore_errors=True)


def temporary_folder() -> str:
    """Return the folder in which this process's fork server has its socket."""
    return util.get_temp_dir()


def serve(descriptor: int, parent: int) -> None:
    """Run the functions that arrive on the socket `descriptor`, until the process `parent` closes it or ends."""
    die_with_parent(parent)
    hide_devices()
    priority = os.sched_getparam(0).sched_priority if is_linux() else 0
    if priority > 1:  # under `chrt`, spinning threads would starve the parent
        os.sched_setparam(0, os.sched_param(priority - 1))
    os.set_inheritable(descriptor, False)
    with Connection(descriptor) as connection, suppress(EOFError, ConnectionError):
        while True:
            connection.send(_answer_call(connection.recv()))


def _answer_call(function: Callable[[], Any]) -> tuple[Any, TwinclockError | None]:
    try:
        result = function()
        return list(result) if isinstance(result, Iterator) else result, None
    except Exception as error:
        return None, error if isinstance(error, TwinclockError) else Unexpected.of(error)
