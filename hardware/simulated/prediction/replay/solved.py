"""Links that remember how long any program takes alone. `Links` knows that only for programs that run in lockstep."""

from functools import cached_property

import numpy as np
from typing_extensions import override

from hardware.simulated.engine.engine import Engine
from hardware.simulated.network.base import Network
from hardware.simulated.network.links import Links, _Alone
from hardware.simulated.network.program import Program
from hardware.simulated.prediction.collapse.links import _Quiet

ROUNDING = 1e-12  # fraction of a time below which two times differ only by rounding


class SolvedLinks(Links):
    """Links whose bandwidths never change, as those of a collapsed run."""

    def __init__(self, network: Network, engine: Engine, num_devices: int) -> None:
        super().__init__(network, engine, num_devices)
        self._network = network
        self._num_devices = num_devices
        self._solved: dict[Program, tuple[float | None, np.ndarray, np.ndarray]] = {}
        self._counts: dict[Program, int] = {}  # how often each has been alone

    def solved(self, made: Program) -> tuple[float | None, np.ndarray, np.ndarray]:
        """Return what a program takes on idle links.

        Returns:
            its seconds, or None if its ranks do not end together; the numbers of its links; and the fields of `Traffic`
            for these, shape (4, links).
        """
        if made not in self._solved:
            quiet, links = self._idle
            ends = list[float]()
            before = links.carried()
            begin_s = quiet.env.now
            links.begin(made, lambda _: ends.append(quiet.env.now - begin_s))
            quiet.env.run()
            carried = links.carried() - before
            used = np.flatnonzero(carried.any(0))
            together = max(ends) - min(ends) <= ROUNDING * max(ends)
            self._solved[made] = max(ends) if together else None, used, carried[:, used]
        return self._solved[made]

    def count(self, made: Program, times: int) -> None:
        """Count further runs of a program on idle links, which `carried` adds to the traffic."""
        self._counts[made] = self._counts.get(made, 0) + times

    @override
    def carried(self) -> np.ndarray:
        carried = super().carried()
        for program, times in self._counts.items():
            _, used, carried_once = self._solved[program]
            carried[:, used] += times * carried_once
        return carried

    @override
    def _lockstep_s(self, program: Program) -> float | None:
        taken_s = self.solved(program)[0]
        return None if taken_s is None else taken_s - program.plan.setup_s

    @override
    def _finish_alone(self, alone: _Alone) -> None:
        self._alone = None
        self.count(alone.made, 1)
        alone.ended(np.arange(alone.made.plan.num_ranks))

    @cached_property
    def _idle(self) -> tuple[_Quiet, Links]:
        quiet = _Quiet()
        return quiet, Links(self._network, quiet, self._num_devices)  # type: ignore[arg-type]
