"""The messages between a worker process and its parent over their pipe.

The worker sends `Arrived` when it reaches a barrier, and waits for the parent's answer; the other
messages have no answer.

    worker                       parent
    Arrived("ready")        ->
                            <-   None
    Arrived("start")        ->
                            <-   host time at which the clock starts
    Arrived("shared", ...)  ->                                         once per shared tensor
                            <-   its offset in the common segment
    Arrived("filled", ...)  ->
                            <-   None
    Arrived("meet")         ->                                         once per barrier
                            <-   None
    Spooled()               ->                                         after a large snapshot
    WorkerMeasurements(...) ->                                         when the algorithm says so
    Finished(...)           ->
    Arrived("end")          ->
                            <-   None
    Failed(...)             ->                                         instead of all that should have followed

Snapshots go through snapshot_log.py. A background activity reports its own failure, since the worker may be blocked for
a long time; that is why several threads may use a `ManagerLine`.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from multiprocessing.connection import Connection
from threading import Lock
from typing import Any, Protocol

import torch

from hardware.real.timing.breakdown import Ledger
from harness.core.contract.interleaving import Interleaving
from harness.core.measuring.measures import Measures
from harness.core.serialization.spool import TensorFile
from harness.errors import UserError, WorkerFailed

VERBS = {  # what a worker does at each kind of barrier, in the words of error messages
    "kernel": "runs a native kernel with all workers",
    "ready": "is ready",
    "start": "begins",
    "shared": "shares",
    "filled": "has shared",
    "meet": "meets",
    "checkpoint": "waits for a checkpoint",
    "end": "ends",
}


@dataclass(frozen=True)
class Arrived:
    """The message that a worker has reached a barrier.

    Args:
        place: the kind of barrier: "ready", "start", "shared", "filled", "meet", "kernel", "checkpoint", "delivered"
            or "end".
        detail: a description that must be equal on every worker.
        length_bytes: the memory that the worker requests.
        num_ranks: the barrier is for the first `num_ranks` ranks; None for all ranks.
    """

    place: str
    detail: str = ""
    length_bytes: int = 0
    num_ranks: int | None = None

    @classmethod
    def to_share(cls, name: str, tensor: torch.Tensor, node: int | None) -> Arrived:
        """Return the message for a call of `shared`."""
        where = "" if node is None else f" on node {node}"
        detail = f"{name!r} of shape {tuple(tensor.shape)} and {tensor.dtype}{where}"
        return cls("shared", detail, max(tensor.nbytes, 1))

    def __str__(self) -> str:
        return f"{VERBS[self.place]} {self.detail}".rstrip()


def disagreement(first: Arrived, who: str, other: Arrived) -> UserError:
    """Return the error for workers that have reached different barriers."""
    rule = "all workers must share tensors and reach barriers in the same order"
    return UserError(f"worker 0 {first}, but {who} {other}: {rule}")


def waited_in_vain(who: str, timeout_s: float) -> WorkerFailed:
    """Return the error for a worker at a barrier that not all workers reached."""
    return WorkerFailed(f"{who} waited at worker.barrier() for more than hardware.timeout_s={timeout_s:g}")


@dataclass(frozen=True)
class Observed:
    """A snapshot packed by `SnapshotPacker`, and the files of its large tensors."""

    packed: bytes
    files: Sequence[TensorFile]


@dataclass(frozen=True)
class Spooled:
    """The message that a worker has written a snapshot with files. The parent opens and unlinks the files at once."""


@dataclass(frozen=True)
class WorkerMeasurements:
    """The measurements of a worker so far."""

    measures: Measures


@dataclass(frozen=True)
class Finished:
    """The message that a worker has returned from `train`.

    Args:
        ledger: the times that it recorded.
        placement: the nodes of each shared tensor's pages, and the policy it was given.
        interleaving: the order of events that timing decided.
        measures: what it measured, values by key.
        observed_s: under a launcher, the final host times of its snapshots, in order.
    """

    ledger: Ledger
    placement: dict[str, dict[str, object]]
    interleaving: Interleaving
    measures: Measures
    observed_s: Sequence[float] = ()


@dataclass(frozen=True)
class Failed:
    """The message that a worker cannot continue. `host_s` is the time at which the worker noticed the error."""

    error: BaseException
    host_s: float


Message = Arrived | Spooled | WorkerMeasurements | Finished | Failed


class ManagerLine(Protocol):
    """A worker's connection to the process that manages it. Several threads may use the connection."""

    def say(self, message: Message) -> None:
        """Send a message."""

    def ask(self, arrived: Arrived, timeout_s: float | None = None) -> Any:
        """Wait until all workers have arrived, and return the answer. Only one thread may call this method.

        Raises:
            TimeoutError: if the wait exceeds `timeout_s`.
        """


class PipeLine:
    """The worker's end of the pipe to its parent."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection
        self._speaking = Lock()

    def say(self, message: Message) -> None:
        """Send a message."""
        with self._speaking:
            self._connection.send(message)

    def ask(self, arrived: Arrived, timeout_s: float | None = None) -> Any:
        """Wait until all workers have arrived, and return the parent's answer; see `ManagerLine.ask`."""
        self.say(arrived)
        if not self._connection.poll(timeout_s):
            raise TimeoutError
        return self._connection.recv()
