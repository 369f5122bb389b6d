"""A `torch.distributed` backend that records the times and the payload of operations, over gloo or NCCL.

Unmodified code (`dist.all_reduce`, DistributedDataParallel, FSDP) runs on it. The calls below are timed, and all others
pass through untimed. Nearly all timed calls lead to `_start_collective` or `MeteredMessages.start`. Each operation gets
a row in a log of the `CommunicationMeter`, and the number `place` identifies that row. `breakdown.py` matches the logs
of all ranks.

Workers on the CPUs of one host may pass most operations through shared memory instead (`hardware/real/transport`).
An NCCL group also has a gloo group, for tensors on the CPU and for messages that NCCL cannot carry (`routes.py`).

The payload is the size of the tensors that a rank contributes. Every rank has one in all-reduce, all-gather,
reduce-scatter, all-to-all and send. In a broadcast or scatter only the root has one, and in a reduce or gather every
rank but the root. A group of one rank has no payload.
"""

# mypy: disable-error-code="attr-defined, override, call-arg"
# torch's type stubs lack half of these methods and give the others overloads that torch.distributed never calls.

import warnings
from collections.abc import Iterable, Sequence
from contextlib import nullcontext
from dataclasses import dataclass
from datetime import timedelta
from itertools import chain
from typing import Any

import torch
import torch.distributed as dist
from torch import Tensor
from torch.distributed.distributed_c10d import AllgatherOptions

from hardware import python_groups, routes
from hardware.python_groups import unwrap_tensors
from hardware.real.backend import gloo_threads, staging
from hardware.real.backend.arguments import count_bytes, is_on_cpu
from hardware.real.backend.libraries import LOOPBACK, Connections, GlooLibrary, NcclLibrary
from hardware.real.backend.metered_messages import MeteredMessages
from hardware.real.backend.metered_work import MeteredWork, keep_works_of_reducers, record_stalls
from hardware.real.timing.meter import CommunicationMeter, Log
from hardware.real.timing.stopwatch import stopwatch_of
from hardware.real.transport.group import SharedGroup
from hardware.real.transport.progress import ProgressEngine

NO_CONNECTIONS = Connections()


@dataclass(frozen=True)
class GroupOptions:
    """The options that torch passes to a backend, for a group that torch does not manage.

    Args:
        store: the store in which the ranks find each other.
        group_rank, group_size: the rank, and the number of ranks.
        group_id: the name of the group.
        timeout: the time after which an operation fails.
        global_ranks_in_group: the group's ranks in the run; empty if it has all.
    """

    store: dist.Store
    group_rank: int
    group_size: int
    group_id: str
    timeout: timedelta
    global_ranks_in_group: Sequence[int] = ()


class MeteredGroup(dist.ProcessGroup):
    """One rank's handle on a group over gloo or NCCL, with measurements.

    Args:
        options: the store, rank, size and name, as torch passes them to a backend.
        meter: records the operations.
        timeout_s: the time after which an operation fails.
        device: the device of this worker's tensors.
        name: the library, "gloo" or "nccl".
        address: the address at which gloo listens; by default it is reachable only on this machine.
        connections: the connections that NCCL opens in advance.
        progress: runs this process's operations in shared memory; None if all operations go over gloo or NCCL.
    """

    def __init__(
        self,
        options: Any,
        meter: CommunicationMeter,
        timeout_s: float,
        device: torch.device,
        name: str,
        address: str = LOOPBACK,
        connections: Connections = NO_CONNECTIONS,
        progress: ProgressEngine | None = None,
    ) -> None:
        super().__init__(options.group_rank, options.group_size)
        timeout = min(options.timeout, timedelta(seconds=timeout_s))
        ranks = options.global_ranks_in_group or range(options.group_size)
        if any(rank in connections.on_cpus for rank in ranks):  # NCCL needs a GPU on every rank
            name = "gloo"
            store = options.store.underlying_store  # torch's last prefix names the device, in which the ranks differ
            options = GroupOptions(store, options.group_rank, options.group_size, options.group_id, timeout, ranks)
        self._name = name
        self._timeout = timeout
        self._device = device
        self._on_gpu = device.type != "cpu"
        direct = routes.Routes(connections.pairs if name == "nccl" else (), ranks, options.group_rank)

        # Connect the ranks: always over gloo, and also over NCCL or shared memory if the group uses them.
        self.nccl: NcclLibrary | None = None
        with connections.untimed() if name == "nccl" else nullcontext():
            self._gloo = GlooLibrary(options, timeout, address)
            if name == "nccl":
                self.nccl = NcclLibrary(options, timeout, device)
                batched = routes.Routes(connections.batched_pairs, ranks, options.group_rank)
                self.nccl.connect(direct.direct_peers, batched.direct_peers)
        gloo_threads.arrange_new()  # gives the threads that gloo has just started the scheduling policy of the others
        self._shared = SharedGroup(progress, self._gloo.backend, timeout.total_seconds()) if progress else None

        # Torch passes the calls that this class lacks to the registered backend.
        library = self.nccl or self._gloo
        self._register_backend(torch.device(device.type), library.kind, library.backend)
        self._set_default_backend(library.kind)
        self._own_rank = options.group_rank
        self._alone = options.group_size == 1
        self._meter = meter
        self._group = options.group_id
        self._log = meter.collectives.setdefault(options.group_id, Log())
        self._messages = MeteredMessages(
            meter, self._group, self._own_rank, self._gloo, self.nccl, self._shared, direct, self._on_gpu
        )
        self.batch = self._messages.batch  # see `hand_batches_to_groups`

    def getBackendName(self) -> str:
        """Return the name of the library."""
        return self._name

    def shutdown(self) -> None:
        """Close the group's connections. Torch knows only the registered backend, and not those of NCCL's pairs."""
        if self.nccl is not None:
            self.nccl.close_pairs()
        super().shutdown()

    def allreduce(self, tensors: list[Tensor], opts: Any = None) -> dist.Work:
        """Reduce tensors, and leave the result on every rank."""
        return self._start_collective("allreduce", tensors, opts or dist.AllreduceOptions(), tensors)

    def allreduce_coalesced(self, tensors: list[Tensor], opts: Any = None) -> dist.Work:
        """Run several all-reduces as one."""
        opts = opts or dist.AllreduceCoalescedOptions()
        return self._start_collective("allreduce_coalesced", tensors, opts, tensors)

    def broadcast(self, tensors: list[Tensor], opts: Any = None) -> dist.Work:
        """Copy the root's tensor to every rank."""
        opts = opts or dist.BroadcastOptions()
        return self._start_collective("broadcast", self._keep_at_root(tensors, opts), opts, tensors)

    def reduce(self, tensors: list[Tensor], opts: Any) -> dist.Work:
        """Reduce tensors on the root."""
        return self._start_collective("reduce", self._drop_at_root(tensors, opts), opts, tensors)

    def allgather(self, outputs: list[list[Tensor]], inputs: list[Tensor], opts: Any = None) -> dist.Work:
        """Copy every rank's tensor to every rank."""
        return self._start_collective("allgather", inputs, opts or AllgatherOptions(), outputs, inputs)

    def allgather_coalesced(self, outputs: list[list[Tensor]], inputs: list[Tensor], opts: Any = None) -> dist.Work:
        """Run several all-gathers as one; `outputs[rank][place]` receives the tensors."""
        return self._start_collective("allgather_coalesced", inputs, opts or AllgatherOptions(), outputs, inputs)

    def all_gather_single(self, output: Tensor, input: Tensor, opts: Any = None) -> dist.Work:
        """Copy every rank's tensor to every rank, in one buffer."""
        opts = opts or AllgatherOptions()
        return self._start_collective("_allgather_base", [input], opts, output, input)

    def all_gather_single_coalesced(self, outputs: list[Tensor], inputs: list[Tensor], opts: Any = None) -> dist.Work:
        """Run several all-gathers as one."""
        opts = opts or AllgatherOptions()
        return self._start_collective("all_gather_single_coalesced", inputs, opts, outputs, inputs)

    def gather(self, outputs: list[list[Tensor]], inputs: list[Tensor], opts: Any) -> dist.Work:
        """Copy every rank's tensor to the root."""
        return self._start_collective("gather", self._drop_at_root(inputs, opts), opts, outputs, inputs)

    def gather_single(self, output: Tensor, input: Tensor, opts: Any) -> dist.Work:
        """Gather into one tensor on the root; torch has this from 2.14 on."""
        return self.gather([list(output.view(-1, *input.shape))] if self.rank() == opts.rootRank else [], [input], opts)

    def scatter(self, outputs: list[Tensor], inputs: list[list[Tensor]], opts: Any) -> dist.Work:
        """Copy one of the root's tensors to each rank."""
        sent = self._keep_at_root(chain.from_iterable(inputs), opts)
        return self._start_collective("scatter", sent, opts, outputs, inputs)

    def reduce_scatter(self, outputs: list[Tensor], inputs: list[list[Tensor]], opts: Any = None) -> dist.Work:
        """Reduce tensors, and leave a shard of the result on each rank."""
        opts = opts or dist.ReduceScatterOptions()
        return self._start_collective("reduce_scatter", chain.from_iterable(inputs), opts, outputs, inputs)

    def reduce_scatter_single(self, output: Tensor, input: Tensor, opts: Any = None) -> dist.Work:
        """Reduce tensors, and leave a shard of the result on each rank, in one buffer."""
        opts = opts or dist.ReduceScatterOptions()
        return self._start_collective("_reduce_scatter_base", [input], opts, output, input)

    def reduce_scatter_single_coalesced(
        self, outputs: list[Tensor], inputs: list[Tensor], opts: Any = None
    ) -> dist.Work:
        """Run several reduce-scatters as one."""
        opts = opts or dist.ReduceScatterOptions()
        return self._start_collective("reduce_scatter_single_coalesced", inputs, opts, outputs, inputs)

    def alltoall(self, outputs: list[Tensor], inputs: list[Tensor], opts: Any = None) -> dist.Work:
        """Copy a part of every rank's tensors to each rank."""
        return self._start_collective("alltoall", inputs, opts or dist.AllToAllOptions(), outputs, inputs)

    def all_to_all_single(
        self, output: Tensor, input: Tensor, output_splits: list[int], input_splits: list[int], opts: Any = None
    ) -> dist.Work:
        """Copy a part of every rank's tensor to each rank, in one buffer."""
        opts = opts or dist.AllToAllOptions()
        return self._start_collective("alltoall_base", [input], opts, output, input, output_splits, input_splits)

    def barrier(self, opts: Any = None) -> dist.Work:
        """Wait for every rank."""
        opts = opts or dist.BarrierOptions()
        if self.nccl is not None:
            opts.device_ids = [self._device.index]
        return self._start_collective("barrier", (), opts)

    def monitored_barrier(self, timeout: timedelta | None = None, wait_all_ranks: bool = False) -> None:
        """Wait for every rank's host, and name the ranks that do not arrive in time."""
        place = self._meter.start(self._log, 0, ("barrier", 0))
        self._gloo.backend.monitored_barrier(timeout or self._timeout, wait_all_ranks)
        self._meter.finish(self._log, place)

    def send(self, tensors: list[Tensor], destination: int, tag: int) -> dist.Work:
        """Send a message to one rank."""
        if self._shared is None:
            gloo_threads.give_way()  # a message leaves only once gloo's thread has read that the receiver is ready
        return self._messages.start("send", tensors, destination, tag)

    def recv(self, tensors: list[Tensor], source: int, tag: int) -> dist.Work:
        """Receive a message from one rank."""
        return self._messages.start("recv", tensors, source, tag)

    def recv_anysource(self, tensors: list[Tensor], tag: int) -> dist.Work:
        """Receive a message from the rank that sends first."""
        return self._messages.start("recv_anysource", tensors, None, tag)

    def _start_collective(self, name: str, sent: Iterable[Tensor], opts: Any, *arguments: Any) -> dist.Work:
        """Run and record the backend's method `name`, or only begin it if it is asynchronous.

        `arguments` and `opts` are passed to that method. `sent` is only measured: its tensors are this rank's payload.
        """
        meter = self._meter
        log = self._log
        arguments = tuple(map(unwrap_tensors, arguments))
        if (block := meter.get_untimed_block()) is not None:  # the caller is in `worker.off_the_clock()`
            block.join_group(self._group, self._find_maximum)
            return self._run_unmetered(name, opts, arguments)

        # Record the start, and try shared memory.
        size_bytes = count_bytes(sent)
        payload_bytes = 0 if self._alone else size_bytes
        place = meter.start(log, payload_bytes, (name, size_bytes))
        work = self._run_shared(self._shared, name, place, opts, arguments) if self._shared else None
        if work is not None:
            return work

        # Otherwise call the library. Gloo gets a GPU's tensors as copies in the host's memory: they are "staged".
        library = self._gloo if self.nccl is None or is_on_cpu(arguments) else self.nccl
        is_staged = self._on_gpu and library is self._gloo
        if is_staged:
            meter.count_host_bytes(payload_bytes)
        call = library.collective(name)
        work = staging.collective(call, *arguments, opts) if is_staged else call(*arguments, opts)

        # Record the end, now or when it comes.
        if opts.asyncOp and not is_staged:
            meter.leave_running(log, place, name)
            self._watch_end(work, place)
            return MeteredWork(work, meter, log, place)
        if work is not None:  # NCCL returns no handle for an operation on the caller's own stream
            work.wait()
        meter.finish(log, place)
        return work

    def _run_unmetered(self, name: str, opts: Any, arguments: Any) -> dist.Work:
        """Run a collective to its end, by its usual route, and record nothing."""
        handle = self._shared.start_collective(name, opts, arguments, blocks=True) if self._shared else None
        if handle is not None:
            return staging.DoneWork(handle.result())
        library = self._gloo if self.nccl is None or is_on_cpu(arguments) else self.nccl
        call = library.collective(name)
        if self._on_gpu and library is self._gloo:
            return staging.collective(call, *arguments, opts)
        work = call(*arguments, opts)
        if work is not None:
            work.wait()
        return work

    def _find_maximum(self, value: float) -> float:
        """Return the maximum of `value` over the ranks of the group, by an all-reduce that is not recorded."""
        tensor = torch.tensor([value], dtype=torch.float64, device="cpu")
        options: Any = dist.AllreduceOptions()
        options.reduceOp = dist.ReduceOp.MAX
        self._run_unmetered("allreduce", options, ([tensor],))
        return tensor.item()

    def _run_shared(self, shared: SharedGroup, name: str, place: int, opts: Any, arguments: Any) -> Any:
        """Run a collective in shared memory and return its `Work`, or return None if it is left to gloo."""
        meter = self._meter
        log = self._log
        blocks = not opts.asyncOp
        handle = shared.start_collective(name, opts, arguments, blocks)
        if handle is None:
            return None
        if handle.is_done:  # the caller has done all the work, and no later wait will block it
            meter.finish(log, place)
            return staging.DoneWork(handle.result()) if blocks else MeteredWork(handle, meter, log, place)
        meter.record_stall_since(log, place)  # the caller itself has copied and reduced what it could
        meter.leave_running(log, place, name)
        handle.call_when_done(lambda: meter.complete(log, place))
        return MeteredWork(handle, meter, log, place)

    def _watch_end(self, work: dist.Work, place: int) -> None:
        """Record when an asynchronous collective of the library ends."""
        try:
            future = work.get_future()
        except RuntimeError:  # some of gloo's coalesced operations have no future: they end when `wait` returns
            return
        meter = self._meter  # the callback must not keep the group alive, or the library's thread might destroy it
        log = self._log
        future.add_done_callback(lambda _: meter.complete(log, place))
        if self._shared is not None:
            self._shared.hold_barriers(future)

    def _keep_at_root(self, tensors: Iterable[Tensor], opts: Any) -> Iterable[Tensor]:
        """Return the payload of a collective in which only the root sends."""
        return tensors if opts.rootRank == self._own_rank else ()

    def _drop_at_root(self, tensors: Iterable[Tensor], opts: Any) -> Iterable[Tensor]:
        """Return the payload of a collective in which every rank but the root sends."""
        return () if opts.rootRank == self._own_rank else tensors


python_groups.accept_short_forms(MeteredGroup)


def init_metered_group(
    store: dist.Store,
    rank: int,
    num_workers: int,
    timeout_s: float,
    device: torch.device,
    name: str,
    address: str = LOOPBACK,
    connections: Connections = NO_CONNECTIONS,
    progress: ProgressEngine | None = None,
) -> CommunicationMeter:
    """Make a `MeteredGroup` the default process group, and return the meter that it shares with all later groups."""
    meter = CommunicationMeter(stopwatch_of(device, name))
    if device.type == "cuda" and name == "nccl":
        meter.stream = torch.cuda.current_stream(device)
    record_stalls(meter)
    keep_works_of_reducers()
    routes.hand_batches_to_groups()
    python_groups.adapt_functions()
    # `MeteredGroup.barrier` chooses its device itself
    warnings.filterwarnings("ignore", r"barrier\(\): using the device under current context")
    dist.Backend.register_backend(
        python_groups.METERED,
        lambda options, _: MeteredGroup(options, meter, timeout_s, device, name, address, connections, progress),
        extended_api=True,
        devices=[device.type],
    )
    timeout = timedelta(seconds=timeout_s)
    dist.init_process_group(python_groups.METERED, store=store, rank=rank, world_size=num_workers, timeout=timeout)
    return meter
