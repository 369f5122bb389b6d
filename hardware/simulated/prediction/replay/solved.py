"""Links that remember how long any program takes alone. `SharedLinks` knows that only for programs in lockstep."""

from functools import cached_property
from typing import override

import numpy as np

from hardware.simulated.engine.engine import Engine
from hardware.simulated.network.base import Network
from hardware.simulated.network.links import SharedLinks, _Alone
from hardware.simulated.network.program import TransferProgram
from hardware.simulated.prediction.collapse.links import _Quiet

ROUNDING = 1e-12  # fraction of a time below which two times differ only by rounding


class SolvedLinks(SharedLinks):
    """Links whose bandwidths never change, so that each `TransferProgram` is solved alone only once."""

    def __init__(self, network: Network, engine: Engine, num_devices: int) -> None:
        super().__init__(network, engine, num_devices)
        self._network = network
        self._num_devices = num_devices
        self._solved: dict[TransferProgram, tuple[float | None, np.ndarray, np.ndarray]] = {}  # the results of `solved`
        self._counts: dict[TransferProgram, int] = {}  # how often each has been alone

    def solved(self, made: TransferProgram) -> tuple[float | None, np.ndarray, np.ndarray]:
        """Return what the program `made` takes on idle links.

        Returns:
            its seconds, or None if its ranks do not end together; the numbers of its links; and the fields of
            `LinkTraffic` for these, shape (4, links).
        """
        if made not in self._solved:
            scratch_engine, scratch_links = self._idle
            ends_s = list[float]()
            carried_before = scratch_links.carried()
            begin_s = scratch_engine.env.now
            scratch_links.begin(made, lambda _: ends_s.append(scratch_engine.env.now - begin_s))
            scratch_engine.env.run()
            carried = scratch_links.carried() - carried_before
            used = np.flatnonzero(carried.any(0))
            end_together = max(ends_s) - min(ends_s) <= ROUNDING * max(ends_s)
            self._solved[made] = (max(ends_s) if end_together else None), used, carried[:, used]
        return self._solved[made]

    def count(self, made: TransferProgram, times: int) -> None:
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
    def _lockstep_s(self, program: TransferProgram) -> float | None:
        """Return the time without set-up. Any program whose ranks end together has one, and so skips the solver."""
        taken_s, _, _ = self.solved(program)
        return None if taken_s is None else taken_s - program.plan.setup_s

    @override
    def _finish_alone(self, alone: _Alone) -> None:
        self._alone = None
        self.count(alone.made, 1)
        alone.ended(np.arange(alone.made.plan.num_ranks))

    @cached_property
    def _idle(self) -> tuple[_Quiet, SharedLinks]:
        """A copy of the network with a clock of its own, on which programs are timed without disturbing the run."""
        quiet = _Quiet()
        return quiet, SharedLinks(self._network, quiet, self._num_devices)  # type: ignore[arg-type]
