"""Old arguments and members of real hardware."""

from collections.abc import Sequence
from contextlib import AbstractContextManager
from pathlib import Path
from typing import Any, NoReturn

from hardware.base import Execution
from hardware.real.control.pauses import PauseFlag
from hardware.real.timing.waits import Waits
from hardware.real.workers import conclusion, crew
from hardware.real.workers.crew import Crew
from hardware.real.workers.messages import Finished
from hardware.real.workers.process_place import Launch
from hardware.real.workers.rank_place import RankPlace
from hardware.real.workers.snapshot_log import SnapshotLog
from harness.errors import WorkerFailed

_SEGMENTS = "workers append packed snapshots to a hardware.real.workers.snapshot_log.SnapshotLog now"


def as_failure(who: str, error: BaseException, details: str) -> Exception:
    """Convert a worker's error for `Execution.failure`, with these details if it has to be wrapped."""
    failure = crew.as_failure(who, error)
    if failure is not error and type(failure) is WorkerFailed:
        failure.details = details
    return failure


def conclude(execution: Execution, finished: Sequence[Finished], start_s: float, shares: Sequence[float]) -> None:
    """Add the times and the measurements of all ranks to `execution`, and name them as workers."""
    names = [f"worker {rank}" for rank in range(len(finished))]
    conclusion.conclude(execution, finished, start_s, shares, names)


def record_wait(self: Waits, name: str = "wait") -> AbstractContextManager[None]:
    """Record the time until the context ends as a wait."""
    return Waits.recorded(self, name)


def init_rank_place(self: RankPlace, rank: int, name: str, crew: Crew, line: Any, counters: Any, locks: Any) -> None:
    """Build the place of a rank that is never asked to pause."""
    flag = PauseFlag()
    flag.close()
    RankPlace.__init__(self, rank, name, crew, line, counters, locks, flag)


def _init_launch(
    self: Launch,
    rank: int,
    name: str,
    crew: Crew,
    environment: dict[str, str],
    program: Any,
    connection: Any,
    rendezvous: Any,
    counters: Any,
    locks: Any,
    shared: Any,
    flag: PauseFlag,
    saves: bool,
    folder: Path | None,
) -> None:
    """Build the data of a worker process, with a new log for its snapshots."""
    common = (rank, name, crew, environment, program, connection, rendezvous, counters, locks, shared)
    Launch.__init__(self, *common, flag=flag, saves=saves, folder=folder, snapshots=SnapshotLog())


def _refuse_launch(
    self: Launch,
    rank: int,
    name: str,
    crew: Crew,
    environment: dict[str, str],
    program: Any,
    connection: Any,
    rendezvous: Any,
    counters: Any,
    locks: Any,
    shared: Any,
    snapshots: Any,
) -> NoReturn:
    raise TypeError(f"Launch with a segment of snapshots was removed: {_SEGMENTS}")


init_launch = (_init_launch, _refuse_launch)


def refuse_observed(
    self: Any,
    time_s: float,
    host_s: float,
    samples: int,
    updates: int,
    offset: int,
    shape: Any,
    dtype: Any,
    member: int | None,
    milestone: int,
    part_offset: int | None,
) -> NoReturn:
    """Refuse a message that points into a segment of snapshots, which no worker has any more."""
    raise TypeError(f"Observed with an offset into a segment of snapshots was removed: {_SEGMENTS}")


def _refuse_field(self: Any) -> NoReturn:
    raise AttributeError("this field of Observed was removed: spool.Unpacker makes an Observation of `packed`")


observed_field = property(_refuse_field)
