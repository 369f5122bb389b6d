"""One execution of a run: where it starts, when it saves checkpoints, and which fault will end it."""

from dataclasses import dataclass, field
from typing import NamedTuple

from harness.core.checkpoints.counts import Counts
from harness.core.checkpoints.folder import Checkpoint, CheckpointFolder
from harness.core.checkpoints.spent import Spent
from harness.errors import TwinclockError, WorkerFailed
from harness.rules import Component, Count, Natural, NonNegative, Positive

LOAD_S, SAVE_S = "goodput/load_s", "goodput/save_s"  # keys under which rank 0 reports these times


@dataclass(frozen=True)
class Checkpointing(Component):
    """When a run saves checkpoints, and what that costs. Without an interval or `keep` it saves none.

    Args:
        every_epochs: the epochs between two checkpoints, or None.
        every_s: the seconds of the run's own clock from the end of a save to the next one, or None.
        save_s: seconds that every save takes on top of writing, on both clocks.
        bytes_per_s: the rate at which a simulated rank writes and reads its files.
        keep: the number of checkpoints to keep, also after the run has finished, which then saves at its end. With 0
            only the last one is kept, until the run has finished.
        resume_from: the number of the checkpoint that a resumed run goes back to; None for the last one that it can.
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
    """A rank that is killed at a time of the run's own clock, in seconds."""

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
        spent: the run's time before this execution.
        fault: the next fault, or None.
        restart_host_s: after a real fault, the `time.perf_counter()` from which starting new workers is run time.
        counted: what the run had counted at `start`; None without one, or if an earlier version has saved it.
    """

    settings: Checkpointing = field(default_factory=Checkpointing)
    folder: CheckpointFolder | None = None
    start: Checkpoint | None = None
    spent: Spent = field(default_factory=Spent)
    fault: Fault | None = None
    restart_host_s: float | None = None
    counted: Counts | None = None

    def before(self, began_host_s: float | None) -> Spent:
        """Return the run's time before this execution's clock started.

        Args:
            began_host_s: the `time.perf_counter()` at which a wall clock started; None for a virtual clock.
        """
        if began_host_s is None or self.restart_host_s is None:
            return self.spent
        return self.spent.plus(restart_s=began_host_s - self.restart_host_s)
