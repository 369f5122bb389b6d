"""One run of a simulated machine: its ranks, and what they report at the end."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from functools import cached_property, partial

from hardware.base import WorkerReport
from hardware.simulated.costs.pace import Pace
from hardware.simulated.devices.account import TimeSplit
from hardware.simulated.devices.device import Device, HostDevice
from hardware.simulated.devices.shared_core import SharedCore
from hardware.simulated.devices.streams import StreamDevice
from hardware.simulated.execution.place import SimulatedPlace
from hardware.simulated.execution.run_state import Machine
from hardware.simulated.network.links import LinkTraffic
from hardware.simulated.network.nccl import Nccl
from hardware.simulated.torch_backend import torch_world
from hardware.simulated.watchdog.stuck_ranks import Watchdog
from hardware.timeline import events_kept
from harness.environment.blas_threads import use_blas_threads
from harness.errors import TwinclockError


class Simulation:
    """One run of a machine.

    Args:
        machine: the machine's state at virtual time 0.
        paces: the paces of the simulated ranks, by rank.
        seed: seeds torch's global random numbers.
        accelerator: the class of devices with streams.
        make_place: returns the `Place` of a rank with a device.

    Attributes:
        places: the `Place` of each simulated rank.
        failure: why the run failed, or None.
    """

    def __init__(
        self,
        machine: Machine,
        paces: Mapping[int, Pace],
        seed: int,
        accelerator: type[StreamDevice] = StreamDevice,
        make_place: Callable[[Machine, int, Device], SimulatedPlace] = SimulatedPlace,
    ) -> None:
        self.machine = machine
        self.paces = paces
        self.places: Sequence[SimulatedPlace] = [
            make_place(machine, rank, _build_device(machine, rank, pace, accelerator)) for rank, pace in paces.items()
        ]
        for place in self.places:
            place.timelines.account.events_kept = events_kept(len(self.places))
        self.failure: BaseException | None = None
        self._seed = seed
        self._setup_traffic: dict[str, LinkTraffic] = {}  # what the links had carried when the run's clock started
        machine.start.schedules += [pace.schedule_slowdowns for pace in paces.values()]
        machine.start.schedules.append(machine.fabric.links.schedule_changes)
        machine.start.started.then(self._leave_out_setup)

    def _leave_out_setup(self) -> None:
        """Let accounts and traffic count from the start of the run's clock, and warm up the shared models."""
        for place in self.places:
            place.timelines.account.origin_s = self.machine.engine.origin_s
        if self.machine.models is not None and self.machine.start.setup_s is not None:
            self.machine.models.warm_up()
        if self.machine.engine.origin_s and any(self.machine.fabric.sent_bytes):
            self._setup_traffic = self.traffic()

    def run(
        self, body: Callable[[SimulatedPlace], None], look: Callable[[], None], num_peers: int | None = None
    ) -> None:
        """Run `body` on every rank, from virtual time 0 to the end.

        Args:
            look: called now and then in the calling thread.
            num_peers: the first `num_peers` ranks get a default process group; None for all ranks.
        """
        peers = self.machine.num_ranks if num_peers is None else num_peers
        lives = [partial(place.live, partial(body, place), peers) for place in self.places]
        watchdog = Watchdog(self.machine.engine, self.machine.pause, self.machine.monitor)
        with (
            use_blas_threads(self.machine.values.num_threads),
            torch_world.isolated(self._seed, self.machine.fake),
            watchdog.watching(),
        ):
            self.run_lives(lives, look)
        if isinstance(self.failure, KeyboardInterrupt) and watchdog.finding:
            self.failure.add_note(watchdog.finding)

    def run_lives(
        self, lives: Sequence[Callable[[], None]], look: Callable[[], None], stop: Callable[[], None] = lambda: None
    ) -> None:
        """Run the main activity of each simulated rank; see `Engine.run` for `look` and `stop`."""
        engine = self.machine.engine
        for place, life in zip(self.places, lives, strict=True):
            engine.spawn(place.rank, engine.named(place.rank), life, start_s=0.0)
        try:
            engine.run(look, stop)
        except (TwinclockError, KeyboardInterrupt) as failure:
            self.failure = failure

    def reports(self) -> list[WorkerReport]:
        """Return how each rank spent its time."""
        sent_bytes = self.machine.fabric.sent_bytes
        return [
            WorkerReport(
                rank=place.rank,
                finish_s=max(0.0, place.finish_s - self.machine.engine.origin_s),
                compute_s=split.compute_s,
                comm_s=split.exposed_s,
                idle_s=split.idle_s,
                sent_bytes=sent_bytes[place.rank],
            )
            for place, split in zip(self.places, self.splits(), strict=True)
        ]

    def splits(self) -> list[TimeSplit]:
        """Return how each simulated rank spent its time, including hidden communication. Call it after the run."""
        return self._splits

    @cached_property
    def _splits(self) -> list[TimeSplit]:
        return [place.timelines.account.split(place.finish_s) for place in self.places]

    def overlap_frac(self) -> float | None:
        """Return the fraction of all ranks' communication time that computing hides; None without communication."""
        splits = self.splits()
        hidden_s = sum(split.hidden_s for split in splits)
        communication_s = hidden_s + sum(split.exposed_s for split in splits)
        return hidden_s / communication_s if communication_s else None

    def traffic(self) -> dict[str, LinkTraffic]:
        """Return the traffic of all links that carried anything, the busiest first. Times leave out the set-up."""
        fabric = self.machine.fabric
        links = fabric.links.traffic() | (fabric.host_route.traffic() if any(fabric.host_bytes) else {})
        for name, before in self._setup_traffic.items():
            whole = links[name]
            links[name] = replace(whole, busy_s=whole.busy_s - before.busy_s, load_s=whole.load_s - before.load_s)
        busiest = sorted(links, key=lambda name: -links[name].load_s)
        return {name: links[name] for name in busiest if links[name].wire_bytes}


def _build_device(machine: Machine, rank: int, pace: Pace, accelerator: type[StreamDevice]) -> Device:
    protocol = machine.fabric.protocol
    compute = machine.compute_of(rank)
    if compute.streams:
        share = protocol.device_share if isinstance(protocol, Nccl) else 0.0
        device = accelerator(machine.engine, pace, compute.launch_s, share)
        if gpu := getattr(compute, "gpu", None):
            device.copy_bytes_per_s = gpu.pageable_bytes_per_s
            device.pinned_bytes_per_s = gpu.pinned_bytes_per_s
        return device
    return HostDevice(machine.engine, pace, SharedCore.of(protocol, machine.num_ranks))
