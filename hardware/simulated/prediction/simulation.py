"""The simulation of a prediction, in which one rank may stand for all that are symmetric to it."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from functools import partial
from typing import override

from hardware.base import WorkerReport
from hardware.simulated.communication.fabric import Fabric
from hardware.simulated.costs.pace import Pace
from hardware.simulated.devices.streams import StreamDevice
from hardware.simulated.execution.building import build_engine, build_fabric, build_machine, build_paces
from hardware.simulated.execution.description import Description
from hardware.simulated.execution.run_state import Machine
from hardware.simulated.execution.simulation import Simulation
from hardware.simulated.prediction.collapse.fabric import CollapsedFabric
from hardware.simulated.prediction.collapse.links import CollapsedLinks
from hardware.simulated.prediction.collapse.symmetry import CannotCollapse, Symmetry
from hardware.simulated.prediction.place import PredictedPlace
from hardware.simulated.prediction.replay.device import TapedDevice
from hardware.simulated.prediction.replay.links import ReservedLinks


class PredictedSimulation(Simulation):
    """One run of a machine with fake tensors.

    Args:
        is_asynchronous, has_rounds: see `PredictedPlace`.

    Attributes:
        symmetry: the ranks' symmetry, if only the first rank of each class is simulated; None if all are.
        classes: for each rank, the simulated rank that stands for it.
    """

    places: Sequence[PredictedPlace]

    def __init__(
        self,
        machine: Machine,
        paces: Mapping[int, Pace],
        seed: int,
        accelerator: type[StreamDevice],
        is_asynchronous: bool,
        has_rounds: bool,
    ) -> None:
        make_place = partial(PredictedPlace, is_asynchronous=is_asynchronous, has_rounds=has_rounds)
        super().__init__(machine, paces, seed, accelerator, make_place)
        machine.fake = True
        self.symmetry = machine.fabric.symmetry if isinstance(machine.fabric, CollapsedFabric) else None
        self.classes: Sequence[int] = range(machine.num_ranks)
        if self.symmetry is not None:
            self.classes = self.symmetry.classes.tolist()

    @override
    def run_lives(
        self, lives: Sequence[Callable[[], None]], look: Callable[[], None], stop: Callable[[], None] = lambda: None
    ) -> None:
        """Run the simulated ranks, and fail afterwards if they do not show the time of all ranks."""
        super().run_lives(lives, look, stop)
        links = self.machine.fabric.links
        if self.failure is None and isinstance(links, CollapsedLinks):
            doubt = links.verdict()
            if doubt:
                self.failure = CannotCollapse(doubt)

    @override
    def reports(self) -> list[WorkerReport]:
        """Return how each rank spent its time. A rank that is not simulated gets the report of its class."""
        simulated = {report.rank: report for report in super().reports()}
        return [replace(simulated[first], rank=rank) for rank, first in enumerate(self.classes)]


def build_prediction(
    hardware: Description,
    seed: int,
    name_of: Callable[[int], str],
    num_servers: int,
    symmetry: Symmetry | None,
    replays: bool,
    is_asynchronous: bool = False,
    has_rounds: bool = False,
) -> PredictedSimulation:
    """Return a new simulation for fake tensors; see `build_simulation` and `PredictedPlace`.

    Args:
        symmetry: if given, only the first rank of each of its classes is simulated.
        replays: whether the devices can record repeated work and replay it.
    """
    if symmetry is None:
        fabric = build_fabric(hardware, name_of)
    else:
        fabric = _build_collapsed_fabric(hardware, name_of, symmetry)
    paces = build_paces(hardware, fabric, seed, num_servers)
    machine = build_machine(hardware, fabric, paces, num_servers)
    accelerator = TapedDevice if replays else StreamDevice
    return PredictedSimulation(machine, paces, seed, accelerator, is_asynchronous, has_rounds)


def _build_collapsed_fabric(hardware: Description, name_of: Callable[[int], str], symmetry: Symmetry) -> Fabric:
    num_ranks = hardware.workers_offered
    engine = build_engine(hardware, name_of, num_ranks // symmetry.size)
    protocol = hardware.protocol.crowded(hardware.workers_per_core)
    links = ReservedLinks(hardware.network, engine, symmetry)
    return CollapsedFabric(engine, hardware.network, protocol, num_ranks, symmetry, links)
