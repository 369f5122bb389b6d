"""The handles that a parent has on a spawn and on its ranks, in place of those of `multiprocessing` and torch."""

import os
import signal
from collections.abc import Callable
from contextlib import suppress
from multiprocessing.connection import Connection, Pipe
from multiprocessing.process import BaseProcess

from torch.multiprocessing import ProcessContext, ProcessExitedException, ProcessRaisedException

from hardware.launcher.common.script import Exited, failure_of
from hardware.launcher.simulated.spawns.child import Child
from hardware.launcher.simulated.spawns.server import SpawnEnding


class Spawn:
    """Processes that were started together. They begin together, and the parent sees them end together.

    Args:
        submit: sends the request, and returns the rank of the first process among those of all nodes.
        ended: is called when the parent has learnt of the end.
        may_group, is_awaited: whether their code can make a process group, and whether their start waits for their end.

    Attributes:
        connection, other: the two ends of a pipe: that of the parent, and that of the spawn's launcher.
    """

    def __init__(
        self,
        submit: Callable[[Spawn], int],
        ended: Callable[[Spawn, SpawnEnding], None],
        may_group: bool = True,
        is_awaited: bool = False,
    ) -> None:
        self._submit = submit
        self._ended = ended
        self.may_group = may_group
        self.is_awaited = is_awaited
        self.children: list[Child] = []
        self.connection, self.other = Pipe()
        self.has_begun = False
        self.first = 0  # the rank of this parent's first process
        self.pids = list[int]()  # the process ids of the ranks of all nodes
        self.ending: SpawnEnding | None = None

    def is_running(self) -> bool:
        """Return whether the parent has yet to learn of the end."""
        return self.ending is None

    def has_group(self) -> bool:
        """Return whether the spawn has ended, and a rank of it has made a process group."""
        return self.ending is not None and self.ending.has_group

    def has_stepped(self) -> bool:
        """Return whether the spawn has ended, and a rank of it has taken a step."""
        return self.ending is not None and self.ending.has_stepped

    def begin(self) -> None:
        """Begin the simulation, unless it has begun, and wait until the ranks are there."""
        if not self.has_begun:
            self.has_begun = True
            self.first = self._submit(self)
            self._receive()

    def wait(self, timeout_s: float | None) -> SpawnEnding | None:
        """Return how the spawn has ended; None if it has not within these host seconds."""
        self.begin()
        if self.ending is None and self.connection.poll(timeout_s):
            self._receive()
        return self.ending

    def _receive(self) -> None:
        try:
            message = self.connection.recv()
        except EOFError, ConnectionError:
            failure = "failed", "the launcher of the spawned ranks has ended before them", "", 0
            message = SpawnEnding([1] * (self.first + len(self.children)), 0, failure, 0.0)
        if isinstance(message, SpawnEnding):
            self.ending = message
            self.children = []
            self._ended(self, message)
        else:
            self.pids = message  # the launcher sends these before its `SpawnEnding`


class RankPopen:
    """Replaces the `Popen` of a process that is a rank of a spawn.

    Args:
        is_starting: returns whether the parent is starting a process. Python then polls all earlier processes, which
            must not begin the spawn.
    """

    def __init__(self, spawn: Spawn, index: int, is_starting: Callable[[], bool]) -> None:
        self._spawn = spawn
        self._index = index
        self._is_starting = is_starting
        self._file = Connection(os.dup(spawn.connection.fileno()))  # readable when the spawn has ended
        self.sentinel = self._file.fileno()

    @property
    def pid(self) -> int | None:
        """The process id; None until the spawn has begun."""
        return self._spawn.pids[self._spawn.first + self._index] if self._spawn.pids else None

    @property
    def returncode(self) -> int | None:
        """The exit code, or None if the parent has not learnt it."""
        ending = self._spawn.ending
        return None if ending is None else ending.exit_codes[self._spawn.first + self._index]

    def wait(self, timeout: float | None = None) -> int | None:
        """Return the exit code; None if the spawn has not ended within these host seconds."""
        self._spawn.wait(timeout)
        return self.returncode

    def poll(self, flag: int = os.WNOHANG) -> int | None:
        """Return the exit code; None if the spawn has not ended."""
        return self.returncode if self._is_starting() else self.wait(0.0)

    def terminate(self) -> None:
        """Send SIGTERM."""
        self._send(signal.SIGTERM)

    def kill(self) -> None:
        """Send SIGKILL."""
        self._send(signal.SIGKILL)

    def close(self) -> None:
        """Close the sentinel."""
        self._file.close()

    def _send(self, signal_number: int) -> None:
        if self.poll() is None and self.pid is not None:
            with suppress(ProcessLookupError):
                os.kill(self.pid, signal_number)


class Context(ProcessContext):
    """Stands in for the `ProcessContext` that `torch.multiprocessing.spawn` returns with `join=False`."""

    def __init__(self, processes: list[BaseProcess], spawn: Spawn) -> None:
        super().__init__(processes, [])
        self._spawn = spawn

    def join(self, timeout: float | None = None, grace_period: float | None = None) -> bool:
        """Return whether all ranks have ended within these host seconds.

        Raises:
            ProcessException: as torch does. Its attribute `failure` is what the launcher reports if nothing catches it.
        """
        __tracebackhide__ = True  # from pytest
        if (ending := self._spawn.wait(timeout)) is None:
            return False
        for process in self.processes:
            process.join()
        self.sentinels = {}
        if ending.failure is None:
            return True
        failure = failure_of(ending.failure)
        code = ending.exit_codes[ending.failed]
        index = (ending.failed - self._spawn.first) % len(self.processes)
        pid = self.processes[index].pid or 0
        error: Exception
        if code < 0:  # a signal has killed the rank
            name = signal.Signals(-code).name
            error = ProcessExitedException(f"process {index} terminated with signal {name}", index, pid, code, name)
        elif isinstance(failure, Exited):
            error = ProcessExitedException(f"process {index} terminated with exit code {code}", index, pid, code)
        else:
            header = f"\n\n-- Process {index} terminated with the following error:\n"
            error = ProcessRaisedException(header + (getattr(failure, "details", "") or str(failure)), index, pid)
        vars(error)["failure"] = failure
        raise error
