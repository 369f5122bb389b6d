"""Hold the other ranks back until rank 0 has shown whether the script is a parent; see `common/spawning.py`."""

from collections.abc import Sequence

from hardware.simulated.engine.activity import Signal
from hardware.simulated.engine.engine import Engine


class Gate:
    """Decides which ranks run the script.

    Attributes:
        parents: the ranks that go on as parents; None if the script has started no ranks.
    """

    def __init__(self, engine: Engine) -> None:
        self._engine, self._opened = engine, Signal()
        self.parents: Sequence[int] | None = None

    def open(self, parents: Sequence[int] | None = None) -> None:
        """Let the parents begin, or all ranks."""
        self.parents = parents or self.parents
        if not self._opened.happened:
            self._engine.happen(self._opened)

    def admits(self, rank: int) -> bool:
        """Return whether a rank runs the script, after a wait that takes no virtual time."""
        self._engine.wait(self._opened, "the first process group of rank 0", timed=False)
        return self.parents is None or rank in self.parents
