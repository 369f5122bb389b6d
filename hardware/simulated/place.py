"""The `Place` of a simulated rank: the hardware services that its `Worker` uses."""

from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext
from dataclasses import replace
from functools import partial
from typing import Any

import numpy as np
import torch
import torch.distributed as dist
from typing_extensions import override

from hardware.simulated.devices.device import Device
from hardware.simulated.devices.host_memory import SimulatedHostMemory
from hardware.simulated.devices.streams import StreamDevice
from hardware.simulated.engine.activity import Signal
from hardware.simulated.engine.clock import VirtualClock
from hardware.simulated.execution.run_state import Machine, SharedTensor
from hardware.simulated.prediction.steps import Report, Steps
from hardware.simulated.shared_memory.landing import Landing
from hardware.simulated.torch_backend import torch_world
from hardware.simulated.torch_backend.process_group import BACKEND, SimulatedGroup
from hardware.simulated.torch_backend.values import described
from hardware.timeline import IDLE, LOCK, MEETING
from harness.core.checkpoints.counts import SENT, THROUGH_HOST
from harness.core.contract.place import Observation, Place
from harness.core.contract.rows import Rows
from harness.core.contract.spool import spooled
from harness.environment.torch_private import _disable_current_modes
from harness.errors import UserError
from harness.kernels.access import Access
from harness.kernels.base import Kernel, Model, SplitModel
from harness.kernels.merge import RELATIVE_COST
from harness.sampling.policies import Share


class SimulatedPlace(Place):
    """One rank of a simulated machine."""

    def __init__(self, machine: Machine, rank: int, device: Device) -> None:
        self.rank, self.num_workers = rank, machine.num_ranks
        if machine.memory is not None:
            self.node, self.num_nodes = machine.memory.socket(rank), machine.memory.num_sockets(machine.num_ranks)
            self.num_memories = machine.memory.sockets
        self.device, self.on_gpu = torch.device("cpu"), device.streams
        self.clock = VirtualClock(machine.engine)
        self._machine = machine
        self.finish_s = 0.0  # when the body of `live` ended, also after an error
        self._world = torch_world.RankWorld(machine.fabric, device)
        self.timelines, self.steps = device, Steps(device, machine.fabric.sent[rank])
        self._helpers: list[Signal] = []
        self.on_batch: Callable[[int], None] | None = None  # is called with the samples of each batch
        gpu, hosts = getattr(machine.compute_of(rank), "gpu", None), machine.fabric.hosts
        if isinstance(device, StreamDevice) and gpu and machine.memory is None and (hosts == hosts[0]).all():
            self.host_memory = SimulatedHostMemory(machine.engine, device, gpu.host_memory_bytes_per_s)

    def live(self, body: Callable[[], None], num_peers: int) -> None:
        """Run `body` as this rank's main activity.

        Args:
            num_peers: how many first ranks get a default process group, which lasts until their background work ends.
        """
        engine, store = self._machine.engine, self._machine.store
        group: AbstractContextManager[None] = nullcontext()
        if self.rank < num_peers:
            group = torch_world.default_group(BACKEND, self.rank, num_peers, store)
        with torch_world.entered(self._world), group:
            activity = engine.current
            try:
                with self._computing():
                    body()
                    self.timelines.futures.settle()
                self.timelines.synchronize()
                activity.now()
            finally:
                self.finish_s = min(activity.local_s, activity.dies_s)
            for helper in self._helpers:
                engine.wait(helper, "the end of its background activity")

    @property
    @override
    def hosts(self) -> list[int]:
        return self._machine.fabric.hosts.tolist()

    @property
    @override
    def nodes(self) -> tuple[int, ...]:
        memory, ranks = self._machine.memory, range(self.num_workers)
        return super().nodes if memory is None else tuple(memory.socket(rank) for rank in ranks)

    @property
    @override
    def probes_from(self) -> float:
        return self._machine.monitor.probes_from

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
    def totals(self) -> dict[str, Any]:
        fabric, models = self._machine.fabric, self._machine.models
        own = {SENT: fabric.sent_bytes[self.rank], THROUGH_HOST: fabric.host_bytes[self.rank]}
        return {key: int(size) for key, size in own.items()} | (models.totals() if models and not self.rank else {})

    @override
    def swap(self, counter: str, expected: int, desired: int) -> int:
        if self.add(counter, 0) == expected:
            self._machine.counters[counter] = desired
        return self._machine.counters[counter]

    @override
    def advance(self, samples: int) -> None:
        self._machine.counters["advanced"] += samples

    @override
    def count(self, samples: int, updates: int, alone: bool) -> tuple[int, int]:
        before = self.add("samples", samples), self.add("updates", updates)  # no time passes between the adds
        if self._machine.has_rounds:
            sent_bytes = sum(self._machine.fabric.sent_bytes)
            self.steps.reports.append(Report(self.timelines.mark(), before[0] + samples, sent_bytes))
        return before

    def shared(self, name: str, tensor: torch.Tensor, node: int | None) -> torch.Tensor:
        """Return one tensor that all ranks see; handing it out costs no virtual time.

        The tensor is placed on `node`, or where hardware.memory.memory_policy says.

        Raises:
            UserError: on a machine without shared memory, or if ranks differ in shape, dtype or node.
        """
        machine = self._machine
        if machine.models is None and self.host_memory is None:
            raise UserError(
                f"worker.memory.shared({name!r}) needs workers that share memory, and hardware.memory is null: choose "
                "hardware with shared memory, such as sim_numa2"
            )
        machine.engine.sync()
        own = SharedTensor(tensor, machine.memory.home if node is None and machine.memory is not None else node)
        if name not in machine.tensors:
            with machine.engine.uncharged():
                machine.tensors[name] = SharedTensor(torch.empty_like(tensor.detach()), own.node)
        shared = machine.tensors[name]
        if str(shared) != str(own):
            raise UserError(
                f"worker.memory.shared({name!r}) must be given one dtype, shape and node by all workers, got {shared} "
                f"and {own} from rank {self.rank}"
            )
        if self.rank == 0:
            with machine.engine.uncharged():
                shared.tensor.copy_(tensor.detach())
            if machine.models is not None:
                machine.models.add(shared.tensor, shared.node)
            machine.engine.happen(shared.ready)
        machine.engine.wait(shared.ready, f"rank 0 to share {name!r}")
        return shared.tensor

    def rows(
        self,
        name: str,
        kernel: Kernel,
        shares: Mapping[int | None, Share],
        share: Share,
        fresh: bool = False,
        sequential: bool = False,
    ) -> Rows:
        """Return the kernel, or one copy of its rows for all nodes, since the rows' location changes only the cost.

        Rows without an explicit node lie where hardware.memory.memory_policy says.
        """
        machine, data = self._machine, kernel.row_data
        if data is None or machine.models is None:
            return Rows(kernel, share.first)
        machine.models.lay_rows(self.rank, share.node, sequential)
        for node in shares:
            title = name if node is None else f"{name} of node {node}"
            machine.placement[title] = machine.placed(node)
        if fresh:
            if name not in machine.rows:
                machine.rows[name] = kernel.over(data.apply(lambda _, tensor: tensor.clone()))
            kernel = machine.rows[name]
        return Rows(kernel, share.first)

    def gather(self, source: Rows, target: Rows, rows: torch.Tensor, begin: int, end: int) -> None:
        """Copy rows, and charge the time to read and write their bytes."""
        machine, data = self._machine, source.kernel.row_data
        assert data is not None and machine.models is not None and machine.memory is not None
        with machine.engine.uncharged():
            super().gather(source, target, rows, begin, end)
            nonzeros = source.kernel.nonzeros(rows[begin:end])
        extra_s, nonzero_extra_s = machine.models.remote_row_s(self.rank, source.kernel)
        local_s = 1 / machine.memory.local_bytes_per_s
        row_s, nonzero_s = extra_s + data.sample_bytes * local_s, nonzero_extra_s + data.nonzero_bytes * local_s
        self.timelines.charge(0.0, 2 * ((end - begin) * row_s + nonzeros * nonzero_s))

    def run(
        self,
        kernel: Kernel,
        model: Model,
        samples: torch.Tensor,
        learning_rate: float,
        access: Access,
        salt: int,
    ) -> None:
        """Run a native kernel: update by update on a shared model, and in one call on a private model.

        Raises:
            UserError: if the hardware has no cost of kernels, or the model is a view into a shared one.
        """
        whole = model.cold if isinstance(model, SplitModel) else model
        machine, cost = self._machine, self._machine.compute.kernel
        if cost is None:
            raise UserError(
                "hardware.compute must have the cost of native kernels (nonzero_s): choose a hardware/compute that has "
                "it, or set algorithm.batch_size above 1"
            )
        if machine.models is not None and not machine.placement:
            machine.placement[kernel.rows_name] = machine.placed(None)  # rows stay where they were loaded
        machine.engine.current.owe(0.0)  # the kernel's cost replaces the batch's cost
        if machine.models is not None and access.locking != "none":
            machine.models.adopt(whole, self.node)  # private models too, since their locks cost time as well
        if machine.models is not None and machine.models.holds(whole):
            begin_s = self.clock.now()
            machine.models.run(self.rank, kernel, model, samples, learning_rate, access, salt)
            # the total wait, which the account records at the end of the chunk
            waited_s = machine.models.waited_s(self.rank)
            end_s = self.clock.now()
            self.timelines.account.computing.add(begin_s, end_s - waited_s)
            self.timelines.account.waited(LOCK, end_s - waited_s, end_s)
            return
        if machine.models is not None and machine.models.shares_storage(whole):
            raise UserError(
                "worker.kernels.run must be given a whole shared model or a private one, got a view of "
                f"{described(whole)} into a shared one: share each part under a name of its own"
            )
        kernel(model, samples, learning_rate, replace(access, delay_s=0.0), salt)
        with machine.engine.uncharged():
            nonzeros = kernel.nonzeros(samples)
        row_s = row_nonzero_s = stall_s = 0.0
        if machine.models is not None:
            row_s, row_nonzero_s = machine.models.row_s(self.rank, kernel, samples, whole.nbytes)
            stall_s = machine.models.forgotten_s(self.rank, kernel, whole, samples)
        own = cost.of(kernel)
        each_s, nonzero_s = own.sample_s + access.delay_s + row_s, own.nonzero_s + row_nonzero_s
        self.timelines.charge(0.0, len(samples) * each_s + nonzeros * nonzero_s + stall_s)

    def merge(self, model: torch.Tensor, known: torch.Tensor, common: torch.Tensor, share: float) -> None:
        """Merge a replica, and charge the pass over the tensors and the cache lines that move between cores.

        Tensors that fit into the core's cache cost as much per parameter as in a kernel. Larger ones, or all if no
        kernel's cost is known, are read and written at the bandwidth of the socket's memory.
        """
        engine, models = self._machine.engine, self._machine.models
        if isinstance(self.host_memory, SimulatedHostMemory):
            self.host_memory.stream(6 * model.nbytes)
            with engine.uncharged():
                super().merge(model, known, common, share)
            return
        assert models is not None
        shared = [each for each in (model, known, common) if models.shares_storage(each)]
        engine.catch_up()
        self.timelines.charge(0.0, models.read_s(self.rank, shared))
        engine.sync()
        with engine.uncharged():
            super().merge(model, known, common, share)
        self.timelines.charge(0.0, models.write_s(self.rank, shared) + self._pass_s(model))

    def _pass_s(self, model: torch.Tensor) -> float:
        """Return the seconds in which a core reads and writes three tensors like `model`."""
        memory, cost = self._machine.memory, self._machine.compute.kernel
        assert memory is not None
        if cost is None or 3 * model.nbytes > memory.cache_bytes:
            return 6 * model.nbytes / memory.local_bytes_per_s
        return model.numel() * RELATIVE_COST * cost.nonzero_s

    @override
    def background(self, activity: Callable[[], None]) -> None:
        engine = self._machine.engine
        ended, worker = Signal(), engine.current
        self._helpers.append(ended)

        def body() -> None:
            engine.current.beside = worker
            with torch_world.entered(self._world), self._computing():
                activity()
            engine.sync()
            engine.happen(ended)

        engine.spawn(self.rank, f"{engine.named(self.rank)} (background)", body, self.clock.now())

    @override
    def all_ranks(self) -> dist.ProcessGroup:
        ranks = tuple(range(self.num_workers))
        channel = self._machine.fabric.channel(("streams", ranks), self.rank)
        direct_pairs = None if self._machine.fabric.direct_pairs is None else ()
        return SimulatedGroup(channel, self.timelines, self.rank, dist.default_pg_timeout.total_seconds(), direct_pairs)

    @override
    def meet(self, num_workers: int) -> None:
        with self._waiting(MEETING):
            self._machine.meeting.meet(self.rank, len(self._machine.fabric.simulated(np.arange(num_workers))))
            self._machine.engine.current.charge(self._machine.meeting_s)

    @override
    def barrier(self, num_ranks: int) -> None:
        with self._waiting(MEETING):
            self._machine.meeting.meet(self.rank, num_ranks)

    @contextmanager
    def lock(self, name: str) -> Iterator[None]:
        """Return a named lock. Acquiring it fetches its cache line from the core that held it last."""
        with ExitStack() as stack:
            with self._waiting(LOCK):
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

    def dealt(self, num_samples: int) -> None:
        """Charge the cost of a batch. With shared memory, first apply the earlier writes of other ranks.

        With fake tensors this is the beginning of a step, and all ranks begin the first one together.
        """
        engine = self._machine.engine
        if self._machine.pause.is_wanted:
            with engine.uncharged():
                self._machine.pause.wait()
        if self._machine.fake:
            if not (self.steps.begins or self._machine.has_rounds):
                self._begin_together()
            self.steps.begin()
            if (
                self._machine.is_asynchronous
                and len(self.steps.begins) > 1
                and isinstance(self.timelines, StreamDevice)
            ):
                # otherwise a host would claim all batches, far ahead of its GPU
                self.timelines.block(self.steps.begins[-2])
        if self._machine.models is not None:
            engine.sync()
        if self._helpers:
            self.timelines.give_way()
        engine.current.now()
        account = self.timelines.account
        if len(account.steps) < account.events_kept:
            account.steps.append(self.timelines.mark())
        engine.current.owe(self._machine.compute_of(self.rank).batch_s(num_samples))
        if self.on_batch is not None:
            self.on_batch(num_samples)

    def _begin_together(self) -> None:
        self.settle()
        self._machine.fabric.links.begin_together()
        self.meet(self.num_workers - self._machine.num_servers)

    @override
    def settle(self) -> None:
        self.timelines.synchronize()

    @override
    def settle_model(self) -> None:
        device = self.timelines
        device.synchronize(collectives=False) if isinstance(device, StreamDevice) else device.synchronize()

    @override
    def report(self, observation: Observation) -> None:
        monitor = self._machine.monitor
        with _disable_current_modes():
            self._machine.observations.append(monitor.keep(spooled(observation, monitor.folder)))

    @contextmanager
    def _waiting(self, name: str) -> Iterator[None]:
        """Show the time of this block as waiting in the timeline, except where the rank computes."""
        activity = self._machine.engine.current
        begin_s = activity.local_s
        yield
        self.timelines.account.waited(name, begin_s, activity.local_s)

    @contextmanager
    def _computing(self) -> Iterator[None]:
        """Charge this block's torch operators to the current activity. Operators on shared models run in turn."""
        activity, models = self._machine.engine.current, self._machine.models
        activity.pay = spend = partial(self.timelines.charge, 0.0)
        compute = self._machine.compute_of(self.rank)
        activity.measure = compute.meter()
        landing = nullcontext() if models is None else Landing(self._machine.engine, models, self.rank, spend)
        device, made = self.timelines, self.timelines.memory.seen if self._machine.fake else None
        meter = compute.watch(device.charge, device.read, lambda: activity.uncharged > 0, made)
        with self._machine.values.used(), self._machine.repeats.of(compute, meter), landing:
            yield
