"""Start a launcher for each spawn, as a fork of a process that has never run the script."""

import io
import os
import pickle
import signal
import socket
import sys
import time
import traceback
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass
from multiprocessing.connection import Connection
from typing import NamedTuple, NoReturn

from hardware.launcher.common.attempt import ScriptAttempt
from hardware.launcher.common.guard import children, fork, kill
from hardware.launcher.common.output import open_standard_streams
from hardware.launcher.common.script import Note, note_of
from hardware.launcher.simulated.spawns.child import Child
from hardware.memory_file import memory_file
from harness.environment.system import SIGRTMAX
from harness.environment.torch_private import _disable_current_modes
from harness.errors import TwinclockError, WorkerFailed

STOP = SIGRTMAX - 1  # tells a parent that its ranks have taken the steps of --steps
_PATIENCE_S = 5.0  # host seconds in which an interrupted spawn must leave its record


@dataclass(frozen=True)
class SpawnRequest:
    """The ranks that one parent has started together.

    Args:
        number: counts the parent's spawns from 1.
        node, num_nodes: the parent's node, and the number of nodes with a parent. Their spawns with the same `number`
            are simulated together.
        pid: the parent's process id.
        start_s: the virtual seconds of the parent's earlier spawns.
        began_s: what `time.time` said in the parent.
    """

    number: int
    children: Sequence[Child]
    node: int
    num_nodes: int
    pid: int
    start_s: float
    began_s: float


class SpawnEnding(NamedTuple):
    """How a spawn has ended.

    Args:
        exit_codes: that of each rank, as `multiprocessing` has them.
        failed: the rank that has failed first; 0 if the failure is not that of one rank.
        failure: what has failed, or None.
        end_s: the virtual time that the spawn took.
        has_group, has_stepped: whether a rank has made a process group, and whether one has taken a step.
    """

    exit_codes: list[int]
    failed: int
    failure: Note | None
    end_s: float
    has_group: bool = False
    has_stepped: bool = False


class SimulationEnding(NamedTuple):
    """How one simulation has ended.

    Args:
        failed: the rank that has failed, if a single one has.
        has_group: whether a rank has made a process group.
        is_parent: whether the script has started ranks of its own.
    """

    attempt: ScriptAttempt
    exit_codes: list[int]
    failed: int | None
    has_group: bool = False
    is_parent: bool = False


Simulate = Callable[[Sequence[SpawnRequest], Callable[[list[int]], None]], SimulationEnding]


class SpawnServer:
    """Takes the requests of parents. A parent gets the process ids of the ranks, and then a `SpawnEnding`.

    Args:
        simulate: runs the ranks of requests, and calls its second argument with their process ids.
        steps: the value of --steps. A spawn that has taken that many steps stops its parents.
    """

    def __init__(self, simulate: Simulate, steps: int | None) -> None:
        self._simulate = simulate
        self._steps = steps
        self._asks, self._listens = socket.socketpair()  # the parents' end, and the server's
        self._records = memory_file("spawns")  # each spawn's launcher appends its pickled attempt

    def submit(self, request: SpawnRequest, own: Connection, other: Connection) -> None:
        """Begin a spawn. A parent calls this with both ends of a connection, and the spawn's launcher gets `other`."""
        with closing(other):
            if not any(child.is_forked for child in request.children):
                socket.send_fds(self._asks, [b"."], [other.fileno(), 1, 2])  # 1, 2: stdout and stderr
                own.send(request)
            elif not fork():  # processes that were not pickled exist only in forks of the parent
                self._launch([request], [other])

    @contextmanager
    def serving(self) -> Iterator[list[ScriptAttempt]]:
        """Serve the parents that are forked in this block. The list gets the attempts of their spawns at its end."""
        attempts: list[ScriptAttempt] = []
        sys.stdout.flush()
        sys.stderr.flush()
        if not (pid := fork()):
            try:
                self._serve()
            finally:
                os._exit(0)
        self._listens.close()
        try:
            yield attempts
        finally:
            with closing(self._asks), open(self._records, "rb") as records:
                self._asks.shutdown(socket.SHUT_WR)
                os.waitpid(pid, 0)
                attempts += _read_attempts(records)

    def _serve(self) -> None:
        """Fork a launcher whenever all parents have sent a request. Interrupt them all when no more can come."""
        self._asks.close()
        for number in (signal.SIGINT, signal.SIGTERM):  # the first launcher decides when the run ends
            signal.signal(number, lambda *_: None)
        waiting = defaultdict[int, list[tuple[SpawnRequest, Connection, list[int]]]](list)
        with suppress(EOFError, OSError):
            while files := socket.recv_fds(self._listens, 1, 3)[1]:  # the three descriptors that `submit` sends
                connection = Connection(files[0])
                request: SpawnRequest = connection.recv()
                waiting[request.number].append((request, connection, files[1:]))
                if len(waiting[request.number]) == request.num_nodes:
                    self._fork_launcher(sorted(waiting.pop(request.number), key=lambda part: part[0].node))
                _poll_children()  # collects the launchers that have ended
        for pid in _poll_children():
            os.kill(pid, signal.SIGTERM)
        give_up_s = time.monotonic() + _PATIENCE_S
        while _poll_children() and time.monotonic() < give_up_s:
            time.sleep(0.002)
        for pid in _poll_children():
            kill(pid)

    def _fork_launcher(self, parts: Sequence[tuple[SpawnRequest, Connection, list[int]]]) -> None:
        requests, connections, outputs = zip(*parts, strict=True)
        if not fork():
            for number, file in enumerate(outputs[0], 1):  # the first parent's stdout and stderr
                os.dup2(file, number)
            self._launch(requests, connections)
        for _, connection, files in parts:
            connection.close()
            for file in files:
                os.close(file)

    def _launch(self, requests: Sequence[SpawnRequest], connections: Sequence[Connection]) -> NoReturn:
        """Simulate a spawn in this new process, whose standard streams are those of the first parent."""

        def answer(message: object) -> None:
            for connection in connections:
                with suppress(OSError):  # the parent has ended
                    connection.send(message)

        try:
            signal.signal(signal.SIGINT, lambda *_: None)
            signal.signal(signal.SIGTERM, signal.default_int_handler)
            open_standard_streams()
            with _disable_current_modes():  # a fork of the parent has inherited its dispatch modes
                attempt, ending = self._simulate_spawn(requests, answer)
            with open(f"/proc/self/fd/{self._records}", "ab", buffering=0) as records:
                records.write(pickle.dumps((requests[0].number, attempt)))
            if ending.failure is None and len(attempt.steps_s) == self._steps:
                for request in requests:
                    os.kill(request.pid, STOP)
            answer(ending)
        except Exception:
            traceback.print_exc()
        finally:
            os._exit(0)

    def _simulate_spawn(
        self, requests: Sequence[SpawnRequest], answer: Callable[[object], None]
    ) -> tuple[ScriptAttempt, SpawnEnding]:
        num_ranks = sum(len(request.children) for request in requests)
        try:
            outcome = self._simulate(requests, answer)
        except TwinclockError as error:
            outcome = SimulationEnding(ScriptAttempt(failure=error), [1] * num_ranks, None)
        attempt, exit_codes, failed, has_group, _ = outcome
        attempt.num_spawned = num_ranks
        note = None
        if attempt.failure is not None:
            note = note_of(attempt.failure, failed or 0)
            attempt.failure = WorkerFailed(note[1])  # only the message, since not every error can be pickled
        return attempt, SpawnEnding(exit_codes, failed or 0, note, attempt.end_s, has_group, bool(attempt.steps_s))


def _poll_children() -> set[int]:
    """Return the children of this process that have not ended, and collect the others."""
    return {pid for pid in children(os.getpid()) if not os.waitpid(pid, os.WNOHANG)[0]}


def _read_attempts(records: io.BufferedReader) -> list[ScriptAttempt]:
    """Return the attempts in a file, in the order in which their spawns began."""
    attempts: dict[int, ScriptAttempt] = {}
    with suppress(EOFError, pickle.UnpicklingError):  # at its end, where a launcher may have been killed
        while True:
            number, attempt = pickle.load(records)
            attempts[number] = attempt
    return [attempts[number] for number in sorted(attempts)]
