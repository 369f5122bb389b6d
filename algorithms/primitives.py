"""Measures how long communication primitives take, for several message sizes.

    push             every other worker sends to worker 0, which stands for a server
    pull             worker 0 sends to every other worker that has asked for it
    broadcast        the message of worker 0, to all
    reduce           the sum of all messages, to worker 0
    all_reduce       the sum of all messages, to all
    all_gather       all messages, to all
    reduce_scatter   a part of the sum of all messages, to each
    barrier          no data; returns once all workers have arrived

Each primitive is timed in two ways: as a blocking call (sync), and as an asynchronous call that is started (`issue`)
and then waited for (`wait`). In a pull worker 0 answers once it has received the requests of all others. All workers
wait at a barrier before each primitive, so that waiting for a late worker is not timed. A worker reports the median of
its repetitions. Nothing is trained.
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from statistics import median
from typing import ClassVar, override

import torch
import torch.distributed as dist

from algorithms.base import Baseline
from twinclock import Algorithm, Count, Preflight, Problem, Worker, require

UNTIMED = 2  # warm-up repetitions, because the first ones open connections

Works = list[dist.Work | None]  # handles of operations in flight


class Payloads:
    """The float32 tensors that primitives send and receive, for a message of `size_bytes`."""

    def __init__(self, worker: Worker, size_bytes: int) -> None:
        length = size_bytes // 4  # float32 has 4 bytes
        self.others = range(1, worker.num_workers)
        part_length = (length + worker.num_workers - 1) // worker.num_workers  # rounded up, so that parts are equal
        self.message = torch.zeros(length, device=worker.device)
        self.part = torch.zeros(part_length, device=worker.device)  # the output of reduce_scatter
        self.whole = torch.zeros(part_length * worker.num_workers, device=worker.device)  # its input
        self.all = torch.zeros(length * worker.num_workers, device=worker.device)  # room for every worker's message
        self.questions = torch.zeros(worker.num_workers, device=worker.device)  # each worker's request in `pull`

    def of(self, rank: int) -> torch.Tensor:
        """Return the buffer for the message of worker `rank`."""
        return self.all.view(-1, len(self.message))[rank]

    def question(self, rank: int) -> torch.Tensor:
        """Return the tensor with which a worker asks for a message."""
        return self.questions[rank : rank + 1]


Primitive = Callable[[int, Payloads, bool], Works]  # (rank, buffers, whether the call blocks)


def push(rank: int, buffers: Payloads, blocks: bool) -> Works:
    """Send the message of every other worker to worker 0."""
    if blocks:
        _push_in_turn(rank, buffers)
        return []
    if rank > 0:
        return [dist.isend(buffers.message, 0)]
    return [dist.irecv(buffers.of(other), other) for other in buffers.others]


def _push_in_turn(rank: int, buffers: Payloads) -> None:
    if rank > 0:
        dist.send(buffers.message, 0)
        return
    for other in buffers.others:
        dist.recv(buffers.of(other), other)


def pull(rank: int, buffers: Payloads, blocks: bool) -> Works:
    """Send the message of worker 0 to every other worker, after the worker has requested it."""
    if blocks:
        _pull_in_turn(rank, buffers)
        return []
    if rank > 0:
        return [dist.isend(buffers.question(rank), 0), dist.irecv(buffers.message, 0)]
    _wait_for_all([dist.irecv(buffers.question(other), other) for other in buffers.others])
    return [dist.isend(buffers.message, other) for other in buffers.others]


def _pull_in_turn(rank: int, buffers: Payloads) -> None:
    if rank > 0:
        dist.send(buffers.question(rank), 0)
        dist.recv(buffers.message, 0)
        return
    for other in buffers.others:
        dist.recv(buffers.question(other), other)
        dist.send(buffers.message, other)


def broadcast(rank: int, buffers: Payloads, blocks: bool) -> Works:
    """Send the message of worker 0 to every other worker."""
    return [dist.broadcast(buffers.message, 0, async_op=not blocks)]


def reduce(rank: int, buffers: Payloads, blocks: bool) -> Works:
    """Send the sum of all messages to worker 0."""
    return [dist.reduce(buffers.message, 0, async_op=not blocks)]


def all_reduce(rank: int, buffers: Payloads, blocks: bool) -> Works:
    """Send the sum of all workers' messages to every worker."""
    return [dist.all_reduce(buffers.message, async_op=not blocks)]


def all_gather(rank: int, buffers: Payloads, blocks: bool) -> Works:
    """Send each worker's message to every worker."""
    return [dist.all_gather_single(buffers.all, buffers.message, async_op=not blocks)]


def reduce_scatter(rank: int, buffers: Payloads, blocks: bool) -> Works:
    """Send each worker its shard of the sum of all messages."""
    return [dist.reduce_scatter_single(buffers.part, buffers.whole, async_op=not blocks)]


def barrier(rank: int, buffers: Payloads, blocks: bool) -> Works:
    """Wait until all workers have reached the barrier."""
    return [dist.barrier(async_op=not blocks)]


MESSAGES: tuple[Primitive, ...] = (push, pull, broadcast, reduce, all_reduce, all_gather, reduce_scatter)


@dataclass(frozen=True)
class Primitives(Algorithm):
    """Times every primitive with messages of several sizes.

    Args:
        sizes_bytes: the sizes of the message that a worker sends (with `pull`, receives), multiples of 4.
        repetitions: how often each primitive is timed.
    """

    synchronous: ClassVar[bool] = True
    compared_with: ClassVar[Baseline] = "nothing"
    learning_rate: ClassVar[float] = 1.0  # type: ignore[misc]  # not a setting here, since nothing is trained
    batch_size: ClassVar[int] = 1  # type: ignore[misc]  # not a setting here either

    sizes_bytes: list[int]
    repetitions: Count

    def __post_init__(self) -> None:
        super().__post_init__()
        are_multiples = all(size > 0 and size % 4 == 0 for size in self.sizes_bytes)
        is_valid = bool(self.sizes_bytes) and are_multiples
        require(is_valid, "algorithm.sizes_bytes", "must be multiples of 4 above 0", self.sizes_bytes)

    @override
    def preflight(self, problem: Problem, num_workers: int, epochs: float) -> Preflight:
        return Preflight(direct_pairs=frozenset((0, other) for other in range(1, num_workers)))

    @override
    def train(self, worker: Worker, problem: Problem) -> None:
        for size, primitive in self._list_measurements(worker.num_workers):
            buffers = Payloads(worker, size)
            key = f"primitives/{primitive.__name__}/{size}_bytes"
            for _ in range(UNTIMED):
                time_primitive(worker, primitive, buffers)
            times = [time_primitive(worker, primitive, buffers) for _ in range(self.repetitions)]
            for name in times[0]:
                worker.measure(f"{key}/{name}", median(timing[name] for timing in times))
            worker.progress.publish()

    def _list_measurements(self, num_workers: int) -> Iterator[tuple[int, Primitive]]:
        yield 0, barrier
        for primitive in MESSAGES:
            if num_workers > 1 or primitive not in (push, pull):  # a single worker has no receiver
                yield from ((size, primitive) for size in self.sizes_bytes)


def time_primitive(worker: Worker, primitive: Primitive, buffers: Payloads) -> dict[str, float]:
    """Return the seconds of one blocking call, and of the start and the wait of one asynchronous call."""
    begin_s = _read_clock_after_barrier(worker)
    primitive(worker.rank, buffers, True)
    worker.timing.synchronize()
    sync_s = worker.clock.now() - begin_s
    begin_s = _read_clock_after_barrier(worker)
    works = primitive(worker.rank, buffers, False)
    issued_s = worker.clock.now()
    _wait_for_all(works)
    worker.timing.synchronize()
    return {"sync_s": sync_s, "issue_s": issued_s - begin_s, "wait_s": worker.clock.now() - issued_s}


def _read_clock_after_barrier(worker: Worker) -> float:
    worker.barrier()  # a worker that comes to a barrier early also leaves it early, by up to two latencies
    dist.barrier()
    worker.timing.synchronize()
    return worker.clock.now()


def _wait_for_all(works: Works) -> None:
    for work in works:
        assert work is not None
        work.wait()
