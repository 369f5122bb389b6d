"""The `Place` of a simulated rank: the hardware services that its `Worker` uses."""

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext, suppress
from functools import cached_property, partial
from typing import Any, override

import numpy as np
import torch
import torch.distributed as dist

from hardware.simulated.costs.compute import Charge, Compute, Made, Roofline
from hardware.simulated.costs.cuda_composites import Charger
from hardware.simulated.costs.repeats.tally import ChargeTally
from hardware.simulated.devices.device import Device
from hardware.simulated.devices.host_memory import SimulatedHostMemory
from hardware.simulated.devices.packing import Packer
from hardware.simulated.devices.streams import StreamDevice
from hardware.simulated.engine.activity import Signal, TimedOut
from hardware.simulated.engine.engine import USUAL_S, Engine
from hardware.simulated.execution.memory_place import MemoryPlace
from hardware.simulated.execution.run_state import Machine
from hardware.simulated.shared_memory.landing import Landing
from hardware.simulated.torch_backend import torch_world
from hardware.simulated.torch_backend.process_group import BACKEND, SimulatedGroup
from hardware.timeline import IDLE, LOCK, MEETING
from harness.core.checkpoints.counts import SENT, THROUGH_HOST
from harness.core.contract.clock import Clock
from harness.core.contract.observation import MeasuredNote, Observation, SentNote
from harness.core.serialization.spool import hold_or_spool
from harness.environment.torch_private import _disable_current_modes
from harness.kernels.minibatch import allowing_passes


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


class SimulatedPlace(MemoryPlace):
    """One rank of a simulated machine."""

    is_simulated = True

    def __init__(self, machine: Machine, rank: int, device: Device) -> None:
        self.rank = rank
        self.num_workers = machine.num_ranks
        if machine.memory is not None:
            self.node = machine.memory.socket(rank)
            self.num_nodes = machine.memory.num_sockets(machine.num_ranks)
            self.num_memories = machine.memory.sockets
        self.device = torch.device("cpu")  # unless `hardware.values_on` names a GPU
        self.on_gpu = device.streams
        self.mortal_ranks = frozenset(machine.engine.deaths)
        self.clock = VirtualClock(machine.engine)
        self._machine = machine
        self.finish_s = 0.0  # when the body of `live` ended, also after an error
        self._world = torch_world.RankWorld(machine.fabric, device)
        self.timelines = device  # the simulated device, whereas `self.device` is where its tensors really are
        self._on_output: Made | None = None  # is called with the output of each operator that is not a view
        self._helpers: list[Signal] = []  # the ends of the rank's background activities
        self._packer: Packer | None = None  # is set by `keep_only_totals`
        self.on_batch: Callable[[int], None] | None = None  # is called with the samples of each batch
        gpu = getattr(machine.compute_of(rank), "gpu", None)
        hosts = machine.fabric.hosts
        if isinstance(device, StreamDevice) and gpu and machine.memory is None and (hosts == hosts[0]).all():
            # All ranks are GPUs of one host, so they can share that host's memory.
            self.host_memory = SimulatedHostMemory(machine.engine, device, gpu.host_memory_bytes_per_s)

    def live(self, body: Callable[[], None], num_peers: int) -> None:
        """Run `body` as this rank's main activity.

        Args:
            num_peers: the ranks below this number get a default process group, until their background work ends.
        """
        engine = self._machine.engine
        store = self._machine.store
        group: AbstractContextManager[None] = nullcontext()
        if self.rank < num_peers:
            group = torch_world.default_group(BACKEND, self.rank, num_peers, store)
        with torch_world.entered(self._world), group:
            activity = engine.current
            try:
                with self._charge_operators():
                    body()
                    self.timelines.futures.settle()
                self.timelines.synchronize()
                activity.now()  # pays the deferred charges
            finally:
                self.finish_s = min(activity.local_s, activity.dies_s)
            for helper in self._helpers:
                engine.wait(helper, "the end of its background activity")

    @property
    @override
    def hosts(self) -> list[int]:
        return self._machine.fabric.hosts.tolist()

    @cached_property
    @override
    def nodes(self) -> tuple[int, ...]:
        memory = self._machine.memory
        if memory is None:
            return super().nodes
        return tuple(memory.socket(rank) for rank in range(self.num_workers))

    @property
    @override
    def probes_from(self) -> float:
        return self._machine.monitor.probes_from

    @override
    def wait_for_probe(self, step: int, probe_samples: int | None) -> None:
        """Wait for the last step's probe, an extra evaluation, unless the wait might change the time to the target.

        If every exchange needs all ranks, the next one waits for the slowest rank anyway. Otherwise the worker waits
        only for a probe that may confirm that the target was crossed, since the time of the crossing is known by then.
        A very short run can therefore take further steps. If later probes miss the target again, that wait may have
        delayed the workers that were ahead.
        """
        machine = self._machine
        machine.probe_wait.count_arrival(step)
        if probe_samples is None or self.probes_from > probe_samples or self.mortal_ranks:
            return
        if machine.fabric.group_sizes == {machine.num_ranks} or probe_samples >= machine.monitor.decides_from:
            machine.probe_wait.wait(step, lambda: self.probes_from > probe_samples)

    @override
    def add(self, counter: str, amount: int) -> int:
        self._machine.engine.sync()
        before = self._machine.counters.get(counter, 0)
        self._machine.counters[counter] = before + amount
        return before

    @override
    def write_rows(self) -> None:
        self._machine.monitor.write_rows()

    @override
    def evaluate_snapshots(self) -> Mapping[str, float]:
        with _disable_current_modes():
            return self._machine.monitor.evaluate_snapshots()

    @override
    def totals(self) -> dict[str, Any]:
        fabric = self._machine.fabric
        models = self._machine.models
        totals = {SENT: int(fabric.sent_bytes[self.rank]), THROUGH_HOST: int(fabric.host_bytes[self.rank])}
        return totals | (models.totals() if models and self.rank == 0 else {})

    @override
    def read_sent_bytes(self, ranks: Sequence[int]) -> int:
        fabric = self._machine.fabric
        return int(sum(fabric.sent_bytes[rank] - fabric.repeated_bytes[rank] for rank in ranks))

    @override
    def leave_out_bytes(self, size_bytes: int) -> None:
        self._machine.fabric.repeated_bytes[self.rank] += size_bytes

    @override
    def note_sent(self, note: SentNote) -> None:
        self._machine.monitor.sent_notes.add_note(note)

    @override
    def note_measured(self, note: MeasuredNote) -> None:
        self._machine.monitor.add_note(note)

    @override
    def peek_samples(self) -> int:
        return self._machine.counters["samples"]

    @contextmanager
    @override
    def off_the_clock(self) -> Iterator[None]:
        """Charge nothing in a block. Values do not wait for a simulated device, so that is not synchronized."""
        with self.clock.paused(), self._machine.untimed.entered():
            yield

    @override
    def swap(self, counter: str, expected: int, desired: int) -> int:
        if self.add(counter, 0) == expected:  # adding 0 reads the counter once the other ranks have caught up
            self._machine.counters[counter] = desired
        return self._machine.counters[counter]

    @override
    def advance(self, samples: int) -> None:
        self._machine.counters["advanced"] += samples

    @override
    def count(self, samples: int, updates: int, alone: bool) -> tuple[int, int]:
        return self.add("samples", samples), self.add("updates", updates)  # no time passes between the adds

    @override
    def background(self, activity: Callable[[], None]) -> None:
        engine = self._machine.engine
        ended = Signal()
        worker = engine.current
        self._helpers.append(ended)

        def body() -> None:
            engine.current.beside = worker
            with torch_world.entered(self._world), self._charge_operators():
                activity()
            engine.sync()
            engine.happen(ended)

        engine.spawn(self.rank, f"{engine.named(self.rank)} (background)", body, worker.now())

    @override
    def all_ranks(self) -> dist.ProcessGroup:
        ranks = tuple(range(self.num_workers))
        channel = self._machine.fabric.channel(("streams", ranks), self.rank)
        direct_pairs = None if self._machine.fabric.direct_pairs is None else ()
        return SimulatedGroup(channel, self.timelines, self.rank, dist.default_pg_timeout.total_seconds(), direct_pairs)

    @override
    def meet(self, num_workers: int) -> None:
        with self._record_waiting(MEETING):
            self._machine.meeting.meet(self.rank, len(self._machine.fabric.simulated(np.arange(num_workers))))
            self._machine.engine.current.charge(self._machine.meeting_s)

    @override
    def barrier(self, num_ranks: int) -> None:
        with self._record_waiting(MEETING):
            self._machine.meeting.meet(self.rank, num_ranks)

    @contextmanager
    def lock(self, name: str) -> Iterator[None]:
        """Return a named lock. Acquiring it fetches its cache line from the core that held it last."""
        with ExitStack() as stack:
            with self._record_waiting(LOCK):
                charge = partial(self.timelines.charge, 0.0)
                stack.enter_context(self._machine.locks.held(name, self.rank, charge))
            yield

    @override
    def spend(self, seconds: float, idle: bool) -> None:
        self.settle()
        activity = self._machine.engine.current
        begin_s = activity.now()
        activity.charge(seconds)
        if idle:
            self.timelines.account.waited(IDLE, begin_s, activity.local_s)
        else:
            self.timelines.account.computing.add(begin_s, activity.local_s)

    @override
    def rest(self, seconds: float) -> None:
        machine = self._machine
        wake_up = machine.wake_up  # a call may come while the device settles
        begin_s = machine.engine.current.now()
        self.settle()
        left_s = max(0.0, begin_s + seconds - machine.engine.current.now())
        if left_s in USUAL_S:  # the engine would take it for one of torch's timeouts, and wait for ever
            left_s /= 2
        with self._record_waiting(IDLE), suppress(TimedOut):
            machine.engine.wait(wake_up, "the end of its absence (faults.availability)", timeout_s=left_s)

    @override
    def wake_resting(self) -> None:
        machine = self._machine
        machine.engine.sync()
        wake_up, machine.wake_up = machine.wake_up, Signal()
        machine.engine.happen(wake_up)

    @override
    def hold_events(self) -> None:
        self._machine.start.hold_events()

    @override
    def start_clock(self, num_ranks: int, patience_s: float) -> float | None:
        simulated = len(self._machine.fabric.simulated(np.arange(num_ranks)))
        self._machine.start.wait_for_ranks(simulated, self.rank < num_ranks, patience_s)
        return self._machine.start.setup_s

    @override
    def keep_clock(self) -> float | None:
        self._machine.start.start_clock(None)
        return self._machine.start.setup_s

    def dealt(self, num_samples: int) -> None:
        """Charge the cost of a batch. With shared memory, first apply the earlier writes of other ranks."""
        engine = self._machine.engine
        if self._machine.pause.is_wanted:
            with engine.uncharged():
                self._machine.pause.wait()
        if self._machine.models is not None:
            engine.sync()
        if self._helpers:
            self.timelines.give_way()
        engine.current.now()  # pays for the previous batch, whose cost `owe` would overwrite
        if self._packer is not None:
            self._packer.count_event()
        account = self.timelines.account
        if len(account.steps) < account.events_kept:
            account.steps.append(self.timelines.mark())
        engine.current.owe(self._machine.compute_of(self.rank).batch_s(num_samples))
        if self.on_batch is not None:
            self.on_batch(num_samples)

    def keep_only_totals(self) -> None:
        """Let the account forget when old intervals were. Only the split of the whole run then stays valid."""
        self._packer = Packer(self.timelines, self._machine.engine)
        self.timelines.on_exchange = self._packer.watch_exchange

    @override
    def settle(self) -> None:
        self.timelines.synchronize()

    @override
    def settle_model(self) -> None:
        device = self.timelines
        if isinstance(device, StreamDevice):
            device.synchronize(collectives=False)
        else:
            device.synchronize()

    @override
    def report(self, observation: Observation) -> None:
        monitor = self._machine.monitor
        with _disable_current_modes():
            self._machine.observations.append(monitor.keep(hold_or_spool(observation, monitor.folder)))

    @contextmanager
    def _record_waiting(self, name: str) -> Iterator[None]:
        """Show the time of this block as waiting in the timeline, except where the rank computes."""
        activity = self._machine.engine.current
        begin_s = activity.local_s
        yield
        self.timelines.account.waited(name, begin_s, activity.local_s)

    def _charge_scaled(self, factor: float, launch_s: float, run_s: float) -> None:
        self.timelines.charge(factor * launch_s, factor * run_s)

    @contextmanager
    def _charge_operators(self) -> Iterator[None]:
        """Charge this block's torch operators to the current activity. Operators on shared models run in turn."""
        activity = self._machine.engine.current
        models = self._machine.models
        factor = None if self.rank in self._machine.servers_on_cores else self._machine.compute_factor
        if self.rank in self._machine.speeds:  # see `lockstep.py`
            factor = (factor or 1.0) / self._machine.speeds[self.rank]
        charge = self.timelines.charge if factor is None else partial(self._charge_scaled, factor)
        activity.pay = partial(charge, 0.0)
        spend = partial(self.timelines.charge, 0.0)  # unlike `charge`, it ignores the factor
        compute = self._machine.compute_of(self.rank)
        activity.measure = compute.meter()
        landing = nullcontext() if models is None else Landing(self._machine.engine, models, self.rank, spend)
        can_time_passes = compute.kernel is not None or activity.measure is not None
        passes = allowing_passes(can_time_passes and not compute.streams)  # whether the rank may use native passes
        tally = self.timelines.make_tally(1.0 if factor is None else factor)
        with self._machine.values.used(), self._watch_operators(compute, charge, tally), landing, passes:
            yield

    @contextmanager
    def _watch_operators(self, compute: Compute, charge: Charge, tally: ChargeTally | None) -> Iterator[None]:
        """Run a block under the meter of the rank's device."""
        activity = self._machine.engine.current
        values = self._machine.values
        repeats = self._machine.repeats

        def is_free() -> bool:
            return activity.uncharged > 0

        if not (values.is_on_gpu and isinstance(compute, Roofline)):
            with repeats.of(compute, compute.watch(charge, self.timelines.read, is_free, self._on_output), tally):
                yield
            return
        charger = Charger(compute, values.recordings, charge, is_free)
        repeats.add_unpriced(charger.unpriced)
        meter = compute.watch(charge, self.timelines.read, charger.is_free, self._on_output)
        with charger.entered(), repeats.of(compute, meter):  # a tally would charge operators that the charger hides
            yield
