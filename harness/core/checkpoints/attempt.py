"""One execution of a run: where it starts, when it saves checkpoints, and which fault will end it."""

from dataclasses import dataclass, field
from typing import NamedTuple

from harness.core.checkpoints.counts import Counts
from harness.core.checkpoints.folder import Checkpoint, CheckpointFolder
from harness.core.checkpoints.spent import Spent
from harness.errors import TwinclockError, WorkerFailed
from harness.rules import Component, Count, Natural, NonNegative, Positive

# rank 0 reports load and save times under these keys
LOAD_S = "goodput/load_s"
SAVE_S = "goodput/save_s"


@dataclass(frozen=True)
class Checkpointing(Component):
    """When a run saves checkpoints, and what that costs. Without an interval or `keep` it saves none.

    Args:
        every_epochs: the epochs between two checkpoints, or None.
        every_s: the run time in seconds from the end of one save to the start of the next, or None.
        save_s: seconds that every save takes on top of writing, on both clocks.
        bytes_per_s: the rate at which a simulated rank writes and reads its files.
        keep: the number of checkpoints to keep, even after the run has finished; the run then also saves at its end.
            With 0 only the last checkpoint is kept, and only until the run has finished.
        resume_from: the number of the checkpoint from which the run resumes; None for the last usable one.
    """

    every_epochs: Positive | None = None
    every_s: Positive | None = None
    save_s: NonNegative = 0.0
    bytes_per_s: Positive = 1e9
    keep: Natural = 0
    resume_from: Count | None = None

    @property
    def is_on(self) -> bool:
        """Whether the run saves checkpoints."""
        return self.every_epochs is not None or self.every_s is not None or self.keep > 0


class Fault(NamedTuple):
    """An injected fault: the rank to kill, and the run time in seconds at which to kill it."""

    time_s: float
    rank: int


class Killed(WorkerFailed):
    """An injected fault has ended this execution of the run.

    Attributes:
        host_s: the `time.perf_counter()` at which a real worker was killed; None if it was simulated.
    """

    def __init__(self, message: str = "a fault has killed a rank", host_s: float | None = None) -> None:
        super().__init__(message)
        self.host_s = host_s


class Stopped(TwinclockError):
    """The run has saved a checkpoint and ended, as it was asked to."""


@dataclass(frozen=True)
class Attempt:
    """One execution of a run. The default is a run from its start to its end, without checkpoints.

    Args:
        folder: the folder of the checkpoints; None if none are saved.
        start: the checkpoint to start from; None for the initial model.
        spent: the run time that earlier executions have used.
        fault: the next injected fault, or None.
        restart_host_s: after a real fault, the `time.perf_counter()` from which the restart counts as run time.
        counted: the counts at `start`, such as bytes sent; None without `start`, or if an earlier version saved it.
    """

    settings: Checkpointing = field(default_factory=Checkpointing)
    folder: CheckpointFolder | None = None
    start: Checkpoint | None = None
    spent: Spent = field(default_factory=Spent)
    fault: Fault | None = None
    restart_host_s: float | None = None
    counted: Counts | None = None

    def has_checkpoint(self) -> bool:
        """Return whether the run's folder has a complete checkpoint by now."""
        return self.folder is not None and self.folder.latest() is not None

    def before(self, began_host_s: float | None) -> Spent:
        """Return the run time that had passed before this execution's clock started.

        Args:
            began_host_s: the `time.perf_counter()` at which a wall clock started; None for a virtual clock.
        """
        if began_host_s is None or self.restart_host_s is None:
            return self.spent
        return self.spent.plus(restart_s=began_host_s - self.restart_host_s)
