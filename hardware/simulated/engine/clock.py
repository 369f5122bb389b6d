"""The virtual clock that the running activity reads."""

from contextlib import AbstractContextManager
from typing import override

from hardware.simulated.engine.engine import Engine
from harness.core.contract.clock import Clock


class VirtualClock(Clock):
    """A clock that shows the seconds of virtual time since training began."""

    kind = "virtual"

    def __init__(self, engine: Engine) -> None:
        self._engine = engine

    def now(self) -> float:
        """Return the virtual time of the calling activity, including all its computation so far."""
        return self._engine.current.now() - self._engine.origin_s

    @property
    @override
    def setup_s(self) -> float:
        return self._engine.origin_s

    def paused(self) -> AbstractContextManager[None]:
        """Let computation in this block cost no virtual time."""
        return self._engine.uncharged()
