"""The hooks through which `timed_as` follows a simulated run."""

from contextlib import AbstractContextManager, nullcontext

from hardware.simulated.execution.simulation import Simulation
from hardware.simulated.place import SimulatedPlace


class Follower:
    """Follows the ranks of a simulation. This class does nothing."""

    def begin(self, simulation: Simulation) -> None:
        """Follow a simulation that is about to run, and forget an earlier one."""

    def of_rank(self, place: SimulatedPlace) -> AbstractContextManager[object]:
        """Return the context in which a rank runs its program."""
        return nullcontext()
