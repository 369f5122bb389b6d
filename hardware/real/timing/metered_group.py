"""A `torch.distributed` backend that records the times and the payload of operations, over gloo or NCCL.

Unmodified code (`dist.all_reduce`, DistributedDataParallel, FSDP) runs on it. Every operation is the library's own; the
calls below are timed, and all others pass through untimed. `breakdown.py` matches the records of all ranks.

Payload is what a rank gives to others: its tensors for all-reduce, all-gather, reduce-scatter, all-to-all and send;
those of a broadcast or scatter at the root only, those of a reduce or gather at all others; nothing in a group of one.
"""

# mypy: disable-error-code="attr-defined, override, call-arg"
# torch's type stubs lack half of these methods and give the others overloads that torch.distributed never calls.

import math
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from datetime import timedelta
from itertools import chain
from typing import Any

import torch
import torch.distributed as dist
from torch import Tensor

from hardware.real.timing import staging
from hardware.real.timing.meter import ANYONE, RELEASED, Log, Meter
from hardware.real.timing.stopwatch import stopwatch_of
from hardware.real.workers import gloo_threads
from harness.errors import UserError

LOOPBACK = "127.0.0.1"


class MeteredWork(dist.Work):
    """The library's handle of an asynchronous operation, with a stopwatch in `wait`."""

    def __init__(self, work: dist.Work, meter: Meter, log: Log, place: int) -> None:
        super().__init__()
        self._work, self._meter, self._log, self._place = work, meter, log, place

    def wait(self, timeout: timedelta = timedelta(0)) -> bool:
        """Block until the operation is over."""
        blocked_s = self._meter.stopwatch.now()
        result = self._work.wait(timeout)
        if math.isnan(self._log.times[self._place + RELEASED]):  # only the first wait counts
            self._meter.finish(self._log, self._place, blocked_s)
        return result

    def get_future(self) -> torch.futures.Future:
        """Return the future of the operation itself."""
        return self._work.get_future()

    def is_completed(self) -> bool:
        """Return whether the operation is over."""
        return self._work.is_completed()

    def is_success(self) -> bool:
        """Return whether the operation is over and did not fail."""
        return self._work.is_success()

    def exception(self) -> Any:
        """Return the error with which the operation failed."""
        return self._work.exception()

    def result(self) -> list[Tensor]:
        """Return the output tensors."""
        return self._work.result()

    def source_rank(self) -> int:
        """Return the rank that sent the message."""
        return self._heard_from(self._work.source_rank())

    def _source_rank(self) -> int:
        return self._heard_from(self._work._source_rank())

    def _heard_from(self, source: int) -> int:
        if self._log is self._meter.messages:
            self._meter.hear(self._place, source)
        return source


@dataclass(frozen=True)
class GroupOptions:
    """The options that torch passes to a backend, for a group that torch does not manage.

    Args:
        store: the store in which the ranks find each other.
        group_rank, group_size: the rank, and the number of ranks.
        group_id: the name of the group.
        timeout: the time after which an operation fails.
    """

    store: dist.Store
    group_rank: int
    group_size: int
    group_id: str
    timeout: timedelta


class MeteredGroup(dist.ProcessGroup):
    """One rank's handle on a group over gloo or NCCL, with measurements.

    Args:
        options: the store, rank, size and name, as torch passes them to a backend.
        meter: records the operations.
        timeout_s: the time after which an operation fails.
        device: the device of this worker's tensors.
        name: the library, "gloo" or "nccl".
        address: the address at which gloo listens; by default it is reachable only on this machine.
    """

    def __init__(
        self, options: Any, meter: Meter, timeout_s: float, device: torch.device, name: str, address: str = LOOPBACK
    ) -> None:
        super().__init__(options.group_rank, options.group_size)
        timeout = min(options.timeout, timedelta(seconds=timeout_s))
        self._library = _nccl(options, timeout) if name == "nccl" else _gloo(options, timeout, address)
        gloo_threads.arrange_new()
        self._name, self._staged = name, name == "gloo" and device.type != "cpu"
        kind = getattr(dist.ProcessGroup.BackendType, name.upper())
        self._register_backend(torch.device(device.type), kind, self._library)
        self._set_default_backend(kind)
        self._plain = dist.ProcessGroup(options.store, options.group_rank, options.group_size)
        self._plain._register_backend(torch.device("cuda" if name == "nccl" else "cpu"), kind, self._library)
        self._own_rank, self._alone = options.group_rank, options.group_size == 1
        self._meter, self._group = meter, options.group_id
        self._log = meter.collectives.setdefault(options.group_id, Log())

    def getBackendName(self) -> str:
        """Return the name of the library."""
        return self._name

    def allreduce(self, tensors: list[Tensor], opts: Any = None) -> dist.Work:
        """Sum tensors on every rank, or reduce them in another way."""
        return self._collective(self._library.allreduce, tensors, opts or dist.AllreduceOptions(), tensors)

    def allreduce_coalesced(self, tensors: list[Tensor], opts: Any = None) -> dist.Work:
        """Carry out several all-reduces as one."""
        opts = opts or dist.AllreduceCoalescedOptions()
        return self._collective(self._library.allreduce_coalesced, tensors, opts, tensors)

    def broadcast(self, tensors: list[Tensor], opts: Any = None) -> dist.Work:
        """Copy the root's tensor to every rank."""
        opts = opts or dist.BroadcastOptions()
        return self._collective(self._library.broadcast, self._at_root(tensors, opts), opts, tensors)

    def reduce(self, tensors: list[Tensor], opts: Any) -> dist.Work:
        """Reduce tensors on the root."""
        return self._collective(self._library.reduce, self._off_root(tensors, opts), opts, tensors)

    def allgather(self, outputs: list[list[Tensor]], inputs: list[Tensor], opts: Any = None) -> dist.Work:
        """Copy every rank's tensor to every rank."""
        return self._collective(self._library.allgather, inputs, opts or dist.AllgatherOptions(), outputs, inputs)

    def all_gather_single(self, output: Tensor, input: Tensor, opts: Any = None) -> dist.Work:
        """Copy every rank's tensor to every rank, in one buffer."""
        opts = opts or dist.AllgatherOptions()
        return self._collective(self._library._allgather_base, [input], opts, output, input)

    def all_gather_single_coalesced(self, outputs: list[Tensor], inputs: list[Tensor], opts: Any = None) -> dist.Work:
        """Carry out several all-gathers as one."""
        opts = opts or dist.AllgatherOptions()
        return self._collective(self._plain.all_gather_single_coalesced, inputs, opts, outputs, inputs)

    def gather(self, outputs: list[list[Tensor]], inputs: list[Tensor], opts: Any) -> dist.Work:
        """Copy every rank's tensor to the root."""
        return self._collective(self._library.gather, self._off_root(inputs, opts), opts, outputs, inputs)

    def scatter(self, outputs: list[Tensor], inputs: list[list[Tensor]], opts: Any) -> dist.Work:
        """Copy a part of the root's tensors to each rank."""
        sent = self._at_root(chain.from_iterable(inputs), opts)
        return self._collective(self._library.scatter, sent, opts, outputs, inputs)

    def reduce_scatter(self, outputs: list[Tensor], inputs: list[list[Tensor]], opts: Any = None) -> dist.Work:
        """Reduce tensors, and leave a part of the result on each rank."""
        opts = opts or dist.ReduceScatterOptions()
        return self._collective(self._library.reduce_scatter, chain.from_iterable(inputs), opts, outputs, inputs)

    def reduce_scatter_single(self, output: Tensor, input: Tensor, opts: Any = None) -> dist.Work:
        """Reduce tensors, and leave a part of the result on each rank, in one buffer."""
        opts = opts or dist.ReduceScatterOptions()
        return self._collective(self._library._reduce_scatter_base, [input], opts, output, input)

    def reduce_scatter_single_coalesced(
        self, outputs: list[Tensor], inputs: list[Tensor], opts: Any = None
    ) -> dist.Work:
        """Carry out several reduce-scatters as one."""
        opts = opts or dist.ReduceScatterOptions()
        return self._collective(self._plain.reduce_scatter_single_coalesced, inputs, opts, outputs, inputs)

    def alltoall(self, outputs: list[Tensor], inputs: list[Tensor], opts: Any = None) -> dist.Work:
        """Copy a part of every rank's tensors to each rank."""
        return self._collective(self._library.alltoall, inputs, opts or dist.AllToAllOptions(), outputs, inputs)

    def all_to_all_single(
        self, output: Tensor, input: Tensor, output_splits: list[int], input_splits: list[int], opts: Any = None
    ) -> dist.Work:
        """Copy a part of every rank's tensor to each rank, in one buffer."""
        opts = opts or dist.AllToAllOptions()
        call = self._library.alltoall_base
        return self._collective(call, [input], opts, output, input, output_splits, input_splits)

    def barrier(self, opts: Any = None) -> dist.Work:
        """Wait for every rank."""
        return self._collective(self._library.barrier, (), opts or dist.BarrierOptions())

    def send(self, tensors: list[Tensor], destination: int, tag: int) -> dist.Work:
        """Send a message to one rank."""
        gloo_threads.give_way()  # a message leaves only once gloo's thread has read its receiver's notice
        return self._message(self._library.send, False, tensors, destination, tag)

    def recv(self, tensors: list[Tensor], source: int, tag: int) -> dist.Work:
        """Receive a message from one rank."""
        return self._message(self._library.recv, True, tensors, source, tag)

    def recv_anysource(self, tensors: list[Tensor], tag: int) -> dist.Work:
        """Receive a message from the rank that sends first."""
        return self._message(self._library.recv_anysource, True, tensors, tag)

    def _message(
        self, call: Callable[..., dist.Work], receives: bool, tensors: list[Tensor], *arguments: int
    ) -> dist.Work:
        if self._name == "nccl":
            raise UserError(
                "hardware.backend=nccl carries collectives, and this algorithm sends messages from worker to worker: "
                "set hardware.backend=gloo"
            )
        meter, log = self._meter, self._meter.messages
        size_bytes, (peer, tag) = _count_bytes(tensors), arguments if len(arguments) == 2 else (ANYONE, *arguments)
        route = (peer, self._own_rank) if receives else (self._own_rank, peer)
        what = call.__name__, size_bytes, self._group, tag, *route
        place = meter.start(log, 0 if receives else size_bytes, what)
        begun = staging.message(call, receives, tensors, *arguments) if self._staged else call(tensors, *arguments)
        return MeteredWork(begun, meter, log, place)

    def _collective(
        self, call: Callable[..., dist.Work], sent: Iterable[Tensor], opts: Any, *arguments: Any
    ) -> dist.Work:
        meter, log = self._meter, self._log
        size_bytes = _count_bytes(sent)
        place = meter.start(log, 0 if self._alone else size_bytes, (call.__name__, size_bytes))
        work = staging.collective(call, *arguments, opts) if self._staged else call(*arguments, opts)
        if opts.asyncOp and not self._staged:
            _when_done(work, lambda _: meter.complete(log, place))
            return MeteredWork(work, meter, log, place)
        if work is not None:  # NCCL returns no handle for an operation on the caller's own stream
            work.wait()
        meter.finish(log, place, log.times[place])
        return work

    def _at_root(self, tensors: Iterable[Tensor], opts: Any) -> Iterable[Tensor]:
        return tensors if opts.rootRank == self._own_rank else ()

    def _off_root(self, tensors: Iterable[Tensor], opts: Any) -> Iterable[Tensor]:
        return () if opts.rootRank == self._own_rank else tensors


def init_metered_group(
    store: dist.Store,
    rank: int,
    num_workers: int,
    timeout_s: float,
    device: torch.device,
    name: str,
    address: str = LOOPBACK,
) -> Meter:
    """Make a metered group this process's default group, and let later groups be metered, too; see `MeteredGroup`."""
    meter = Meter(stopwatch_of(device, name))
    dist.Backend.register_backend(
        "metered",
        lambda options, _: MeteredGroup(options, meter, timeout_s, device, name, address),
        extended_api=True,
        devices=[device.type],
    )
    timeout = timedelta(seconds=timeout_s)
    dist.init_process_group("metered", store=store, rank=rank, world_size=num_workers, timeout=timeout)
    return meter


def _gloo(options: Any, timeout: timedelta, address: str) -> Any:
    chosen = dist.ProcessGroupGloo._Options()
    chosen._timeout, chosen._devices = timeout, [dist.ProcessGroupGloo.create_device(hostname=address)]
    return dist.ProcessGroupGloo(options.store, options.group_rank, options.group_size, chosen)


def _nccl(options: Any, timeout: timedelta) -> Any:
    chosen = dist.ProcessGroupNCCL.Options()
    chosen._timeout = timeout
    return dist.ProcessGroupNCCL(options.store, options.group_rank, options.group_size, chosen)


def _when_done(work: dist.Work, callback: Callable[[Any], None]) -> None:
    try:
        future = work.get_future()
    except RuntimeError:  # some of gloo's coalesced operations have no future: they end when `wait` returns
        return
    future.add_done_callback(callback)


def _count_bytes(tensors: Iterable[Tensor]) -> int:
    return sum(tensor.nbytes for tensor in tensors)
