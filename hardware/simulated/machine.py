"""Simulated hardware: a described machine or cluster on which the same program runs in virtual time.

The workers run the algorithm's own code and compute real gradients, unless the problem has fake tensors. Their clock is
virtual: `hardware/compute` says how long computation takes, `hardware.network` and `hardware/protocol` how long
messages take, and `hardware/memory` what it costs to share memory. docs/concepts/simulator.md says what is modelled,
and where the model is wrong.
"""

# Only this file chooses between training, a prediction and `timed_as`. It imports the last two lazily.

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Self, override

from hardware.base import Execution
from hardware.simulated.execution.averaging import simulate_averaging_s
from hardware.simulated.execution.building import BUILDER
from hardware.simulated.execution.description import Description
from hardware.simulated.execution.follower import Follower
from hardware.simulated.execution.run import train
from hardware.simulated.execution.server_hosts import move_servers
from hardware.simulated.execution.simulation import Simulation
from harness.core.declarations.preflight import Axis
from harness.core.program.program import Program
lazy from hardware.simulated.prediction.collapse.choice import refuse_uneven_ranks
lazy from hardware.simulated.prediction.collapse.symmetry import Symmetry
lazy from hardware.simulated.prediction.run import predict
lazy from hardware.simulated.prediction.simulation import build_prediction
lazy from hardware.simulated.timed_as.run import execute, profile_of


@dataclass(frozen=True)
class Simulated(Description):
    """The workers run on a model of a machine, which the settings describe.

    Args:
        compute, network, protocol, memory: see `Description`, which has all settings.
    """

    @override
    def execute(self, program: Program, progress: Callable[[int], None]) -> Execution:
        if program.timed_as is not None:
            return execute(self, program, progress)
        return self.followed(program, progress, Follower())

    @override
    def followed(self, program: Program, progress: Callable[[int], None], follower: Follower) -> Execution:
        if program.problem.is_fake:
            return predict(self, program, progress, follower)
        return train(self, program, progress, follower)

    @override
    def simulation(
        self,
        seed: int,
        named: Callable[[int], str] = "rank {}".format,
        symmetry: Symmetry | None = None,
        num_servers: int = 0,
        replays: bool = False,
    ) -> Simulation:
        """Return a new simulation of the machine at virtual time 0, whose ranks can run any function.

        Runs and predictions both call this method, so a subclass can change the machine for both.

        Args:
            named: returns the name of a rank for messages.
            symmetry: if given, tensors must be fake, and only the first rank of each of its classes is simulated.
            num_servers: how many of the last ranks are servers.
            replays: whether the devices can record repeated work on fake tensors, and replay it.
        """
        if symmetry is not None or replays:
            return build_prediction(self, seed, named, num_servers, symmetry, replays)
        return BUILDER.get()(self, seed, named, num_servers)  # `build_simulation`, unless a prediction has replaced it

    @override
    def device_for_evaluations(self) -> str:
        return "cuda:0" if self.values_on == "cuda" else "cpu"

    @override
    def check_alike(self, axes: Sequence[Axis]) -> None:
        refuse_uneven_ranks(self, axes)

    @override
    def check_timed(self, large: Program) -> None:
        failure = profile_of(self, large).failure
        if failure is not None:
            raise failure

    @override
    def move_servers(self, servers: range, have_own_hosts: bool) -> Self:
        return move_servers(self, servers, have_own_hosts)

    @override
    def time_averaging(self, program: Program, execution: Execution, start_s: float) -> float:
        return simulate_averaging_s(self, program, start_s)
