"""Hold the other ranks back until rank 0 has shown whether the script is a parent; see `common/role.py`."""

from collections.abc import Sequence
from math import inf

from hardware.launcher.common.role import START, Stage
from hardware.simulated.engine.activity import Signal
from hardware.simulated.engine.engine import Engine


class Gate:
    """Decides which ranks run the script, and how far. A parent is a script that starts ranks of its own (a spawn).

    A `Stage` is a point in the script, counted in the groups it has joined and the spawns it has since started.

    Attributes:
        parents: the ranks that may go on alone to start spawns. It is None again once all ranks are released.
    """

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self._changed = Signal()  # wakes the waiting ranks; it is replaced after each use
        self._released: Stage | None = None  # the stage up to which all ranks may run; None before the first release
        self._has_ended = False  # whether rank 0 has ended
        self.parents: Sequence[int] | None = None

    def open(self, parents: Sequence[int] | None = None) -> None:
        """Let the ranks in `parents` begin the script, or all ranks if it is None."""
        if parents is None:
            self.release(START)
        else:
            self.parents = parents
            self._wake_ranks()

    def release(self, stage: Stage) -> None:
        """Let all ranks go on up to a stage of the script."""
        if not self.has_released(stage):
            self._released = stage
            self.parents = None
            self._wake_ranks()

    def close(self) -> None:
        """End all waits when rank 0 has ended. The ranks go on unless it was a parent."""
        self._has_ended = True
        self._wake_ranks()

    def has_released(self, stage: Stage) -> bool:
        """Return whether all ranks may go on up to a stage of the script."""
        if self._released is not None and stage <= self._released:
            return True
        return self._has_ended and self.parents is None  # rank 0 has ended, and was an ordinary rank

    def admits(self, rank: int, stage: Stage = START) -> bool:
        """Return whether a rank goes on at a stage of the script. Wait, at no virtual time, until that is decided."""
        activity = self._engine.current
        dies_s = activity.dies_s  # the time of a fault that the hardware has scheduled for this rank number
        activity.dies_s = inf  # unless the rank is released, that fault belongs to the spawned rank of the same number
        while not (self.has_released(stage) or self._has_ended or rank in (self.parents or ())):
            self._engine.wait(self._changed, "the first process group of rank 0", timed=False)
        if self.has_released(stage):
            activity.dies_s = dies_s
        return self.has_released(stage) or rank in (self.parents or ())

    def _wake_ranks(self) -> None:
        changed = self._changed
        self._changed = Signal()
        self._engine.happen(changed)
