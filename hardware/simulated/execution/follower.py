"""The hooks through which later layers take part in a simulated run. An ordinary run leaves them as they are."""

from contextlib import AbstractContextManager, nullcontext

from hardware.simulated.execution.place import SimulatedPlace
from hardware.simulated.execution.run_state import Machine
from hardware.simulated.execution.simulation import Simulation
from harness.core.program.program import Program
from harness.core.worker import Worker


class Follower:
    """Hooks that follow the ranks of a simulation. The hooks of this base class change nothing."""

    def begin(self, simulation: Simulation) -> None:
        """Start following a simulation that is about to run, and forget any earlier simulation."""

    def of_rank(self, place: SimulatedPlace) -> AbstractContextManager[object]:
        """Return the context in which a rank runs its program."""
        return nullcontext()

    def run_worker(self, worker: Worker, program: Program, place: SimulatedPlace) -> None:
        """Run the program on one rank."""
        program.run(worker)

    def count_samples(self, machine: Machine) -> int:
        """Return the samples that the progress bar shows. The main thread calls this while the ranks run."""
        return machine.counters["samples"]
