"""The hooks through which `timed_as` follows a simulated run."""

from contextlib import AbstractContextManager, nullcontext

from hardware.simulated.execution.place import SimulatedPlace
from hardware.simulated.execution.simulation import Simulation


class Follower:
    """Hooks that follow the ranks of a simulation. The hooks of this base class do nothing."""

    def begin(self, simulation: Simulation) -> None:
        """Start following a simulation that is about to run, and forget any earlier simulation."""

    def of_rank(self, place: SimulatedPlace) -> AbstractContextManager[object]:
        """Return the context in which a rank runs its program."""
        return nullcontext()
