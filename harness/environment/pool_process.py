"""One process of a `ProcessPool`: the parent's handle of it, and the loop in which it answers jobs.

Each process has a pipe of its own. In the pools of `concurrent.futures` they share one, so that the parent waits
forever if a process is killed in the middle of an answer. Each also leads a process group, so that all that a job has
started ends with it.
"""

import multiprocessing
import os
import pickle
import signal
import sys
import time
import traceback
from collections.abc import Callable
from contextlib import suppress
from functools import cache, partial
from multiprocessing.connection import Connection
from typing import Any

import psutil

from harness.environment.busy_cpus import find_share_of_cpus
from harness.environment.child_signals import ignore_sigterm
from harness.environment.claims import share_claims
from harness.environment.ending import run_new_exit_handlers
from harness.environment.limits import count_as_free
from harness.environment.parent import die_with_parent
from harness.environment.processes import read_allocated_bytes
from harness.environment.system import assign_core
from harness.errors import UserError

INTERRUPT = signal.SIGUSR1  # a job may handle it, to write its record before it ends


class PoolProcess:
    """The parent's handle of a process, which starts at once.

    Args:
        function: the pickle of the function that computes a job's result.
        core: the core on which the process simulates, unless a CPU quota leaves that choice to the system.
        claims: the descriptor of the pool's file of claims.
        environment: the variables that the process gets in addition to those of its parent.

    Attributes:
        job: the number of the running job; None while the process is idle.
        began_s: the time at which that job began, by `time.monotonic`.
    """

    def __init__(self, context: Any, function: bytes, core: int, claims: int, environment: dict[str, str]) -> None:
        self.core = core
        self.job: int | None = None
        self.began_s = 0.0
        self.pipe, child_pipe = context.Pipe()
        # The file of claims is wrapped in a connection, since `multiprocessing` can pass on a connection's descriptor.
        with child_pipe, Connection(os.dup(claims)) as claims_file:
            assigned_core = None if find_share_of_cpus() else core  # under a quota, other containers would take it too
            arguments = (function, child_pipe, assigned_core, claims_file, dict(os.environ) | environment)
            self._process = context.Process(target=_serve_jobs, args=arguments)
            try:
                self._process.start()
            except (EOFError, ConnectionError) as error:
                raise UserError("the process that starts jobs has ended: see what it printed, or run again") from error
        self.pid: int = self._process.pid
        self.sentinel: int = self._process.sentinel

    def begin_job(self, number: int, job: object) -> None:
        """Send a job to the process."""
        self.job = number
        self.began_s = time.monotonic()
        with suppress(ConnectionError):  # the process has died, which `receive_answer` reports
            self.pipe.send_bytes(pickle.dumps(job))

    def receive_answer(self) -> bytes | None:
        """Return the job's answer, once the pipe or the sentinel is ready; None if the process has died."""
        with suppress(EOFError, OSError):
            if self.pipe.poll():
                return self.pipe.recv_bytes()
        return None

    def interrupt(self) -> None:
        """Send `INTERRUPT` to the process, or kill it if it is still starting and would ignore that."""
        with suppress(ProcessLookupError):
            has_started = os.getpgid(self.pid) == self.pid
            os.kill(self.pid, INTERRUPT if has_started else signal.SIGKILL)

    def signal_group(self, number: int) -> None:
        """Send a signal to the process, and to all processes that its jobs have started."""
        with suppress(ProcessLookupError, PermissionError):  # macOS raises the second for a group of zombies
            os.killpg(self.pid, number)

    def kill(self) -> int:
        """Kill the process and its group, and return its exit status, or minus the signal that has ended it."""
        if self._process.is_alive():
            self._process.kill()  # it may not have made its group yet
        self.signal_group(signal.SIGKILL)
        self._process.join()
        self.pipe.close()
        return self._process.exitcode


def _serve_jobs(
    function: bytes, pipe: Connection, core: int | None, claims: Connection, environment: dict[str, str]
) -> None:
    """Answer the jobs that come through a pipe, until the parent closes it."""
    signal.signal(INTERRUPT, signal.SIG_DFL)  # the fork server ignores it
    os.setsid()  # a group in the terminal's session would be stopped as soon as it used the terminal
    with open(os.devnull, "rb") as no_input:
        os.dup2(no_input.fileno(), 0)
    die_with_parent()
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # a scheduler signals all processes, and the parent handles that
    ignore_sigterm()
    os.register_at_fork(after_in_child=pipe.close)
    os.environ.clear()
    os.environ.update(environment)
    multiprocessing.set_start_method(None, force=True)  # a user's code finds the default, as in the command's process
    if core is not None:
        assign_core(core)
    share_claims(claims.fileno())
    count_as_free(_measure_siblings_bytes)
    load_function = cache(partial(pickle.loads, function))
    with run_new_exit_handlers(), suppress(EOFError, ConnectionError):
        while True:
            answer = _answer_job(load_function, pipe.recv_bytes())
            sys.stdout.flush()  # this process may be killed at any time
            pipe.send_bytes(answer)


def _measure_siblings_bytes() -> int:
    """Return the memory of the pool's other processes, which the pool frees if this one needs it."""
    processes = psutil.Process(os.getppid()).children()
    return sum(read_allocated_bytes(process.pid) for process in processes if process.pid != os.getpid())


def _answer_job(load_function: Callable[[], Callable[[Any], Any]], job: bytes) -> bytes:
    """Return a pickle of a job's result, its error and the error's traceback."""
    try:
        function = load_function()
        return pickle.dumps((function(pickle.loads(job)), None, ""))
    except BaseException as error:
        trace = traceback.format_exc()
        try:
            answer = pickle.dumps((None, error, trace))
            pickle.loads(answer)
        except Exception:  # not every error can be pickled and restored
            answer = pickle.dumps((None, RuntimeError(repr(error)), trace))
        return answer
