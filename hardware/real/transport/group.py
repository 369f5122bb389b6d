"""Runs the operations of one process group through shared memory, or leaves them to gloo.

All ranks must choose alike. So the choice depends only on what they must agree on anyway: the operation, the reduce
operator, the dtype and whether tensors are sparse. Invalid arguments go to gloo too, which raises its usual errors.

Gloo carries `reduce`, `gather`, `scatter`, `all_to_all` and sparse tensors.
"""

import fcntl
from collections.abc import Callable, Sequence
from functools import lru_cache, partial
from itertools import chain
from typing import Any

import torch
from torch import Tensor

from hardware.real.transport import collectives
from hardware.real.transport.board import Board, count_board_bytes, make_label
from hardware.real.transport.buffers import DTYPES, Buffers, find_reduction, view_address
from hardware.real.transport.collectives import Steps
from hardware.real.transport.handle import Handle
from hardware.real.transport.messages import MessageOperation
from hardware.real.transport.progress import CollectiveOperation, ProgressEngine
from hardware.real.transport.short_sum import ShortSum

BROADCAST_TAG = -1  # users' tags are not negative
# `Steps` is a generator that runs a collective, and yields whenever it must wait for other ranks.
Plan = tuple[Steps, list[Tensor]] | None  # a collective's steps and its outputs; None if gloo is to run it
_DONE = CollectiveOperation(group=0, steps=iter(()), timeout_s=0.0)  # stands for any collective that has ended at once
_DONE.finish()


class SharedGroup:
    """One rank's side of a group in shared memory. The constructor waits for all ranks of the group.

    Args:
        gloo: gloo's backend of the same group, through which the ranks agree on their memory.
        timeout_s: the time after which a wait for other ranks fails.
    """

    def __init__(self, progress: ProgressEngine, gloo: Any, timeout_s: float) -> None:
        self._progress = progress
        self._timeout_s = timeout_s
        self._rank = gloo.rank()
        self._size = gloo.size()

        # Rank 0 allocates the group's `Board`. All ranks learn its offset, and each other's ranks in the run.
        size_bytes = count_board_bytes(self._size)
        offset = _allocate_board(progress, size_bytes) if self._rank == 0 else 0
        table = torch.zeros(self._size, 2, dtype=torch.int64, device="cpu")  # (ranks, rank in the run and offset)
        gloo.allgather([list(table)], [torch.tensor([progress.bells.rank, offset], device="cpu")]).wait()
        self._members, offsets = table.T.tolist()
        self._number = offsets[0]  # identifies the group, since no other group of the run has this offset
        self._board = Board(progress.segment.map(size_bytes, offsets[0]), progress.bells, self._members)
        # Training reduces the same tensors at every step, so each tensor's `ShortSum` is prepared only once.
        self._find_short_sum = lru_cache(maxsize=64)(partial(_prepare_short_sum, self._board))
        self._in_gloo: set[object] = set()  # a token for each of the group's collectives that gloo is running

    def start_message(self, sends: bool, tensors: list[Tensor], peer: int | None, tag: int) -> Handle | None:
        """Begin a send or a receive, and return its handle; None if it is left to gloo."""
        is_valid_peer = peer is None or (0 <= peer < self._size and peer != self._rank)
        if not (is_valid_peer and tag >= 0 and _is_one_block(tensors)):
            return None
        data = view_address(tensors[0].data_ptr(), tensors[0].nbytes, tensors[0])
        message = MessageOperation(data, None if peer is None else self._members[peer], (self._number, tag))
        message.timeout_s = self._timeout_s
        self._progress.start_message(message, sends)
        return Handle(self._progress, message, tensors, self._members)

    def start_collective(self, name: str, opts: Any, arguments: Sequence[Any], blocks: bool) -> Handle | None:
        """Begin a collective, and return its handle; None if it is left to gloo.

        Args:
            name, opts, arguments: the method of gloo's backend, its options, and its other arguments.
            blocks: whether to return only when the collective has ended.
        """
        short_sum = self._start_short_sum(arguments[0], opts, blocks) if name == "allreduce" else None
        if short_sum is not None:
            return Handle(self._progress, short_sum, arguments[0], self._members)
        buffers = Buffers()
        plan = _PLANNERS[name](self, buffers, opts, *arguments) if name in _PLANNERS else None
        if plan is None:
            return None
        steps, outputs = plan
        with self._progress.lock:
            collective = self._start_steps(_write_back_after(steps, buffers), opts, blocks)
        return Handle(self._progress, collective, outputs, self._members)

    def hold_barriers(self, future: torch.futures.Future) -> None:
        """Make later barriers wait for a collective that gloo runs, as gloo's own barrier would."""
        token = object()
        self._in_gloo.add(token)

        def release(_: object) -> None:
            with self._progress.lock:
                self._in_gloo.remove(token)
                self._progress.bells.ring(self._progress.bells.rank)  # lets a waiting barrier of this rank go on

        future.add_done_callback(release)

    def _start_short_sum(self, tensors: list[Tensor], opts: Any, blocks: bool) -> CollectiveOperation | None:
        """Begin an all-reduce by the shortcut of `short_sum.py`; return None if that does not apply."""
        if not _is_one_block(tensors):
            return None
        tensor = tensors[0]
        if self._size == 1:  # the tensor is the result already
            return _DONE if find_reduction(opts.reduceOp.op, tensor.dtype) else None
        short_sum = self._find_short_sum(tensor.data_ptr(), tensor.nbytes, tensor.dtype, opts.reduceOp.op)
        with self._progress.lock:
            if short_sum is None or not self._progress.is_ready(self._number):
                return None
            remaining_steps = short_sum.begin(self._progress, tensor)
            return _DONE if remaining_steps is None else self._start_steps(remaining_steps, opts, blocks)

    def _start_steps(self, steps: Steps, opts: Any, blocks: bool) -> CollectiveOperation:
        """Put a collective into its group's queue. The caller holds the lock."""
        caller_timeout_s = opts.timeout.total_seconds()  # negative unless the caller has set it
        collective = CollectiveOperation(
            self._number, steps, caller_timeout_s if caller_timeout_s > 0 else self._timeout_s
        )
        if blocks:
            self._progress.run_locked(collective)
        else:
            self._progress.start_locked(collective)
        return collective

    def _plan_barrier(self, buffers: Buffers, opts: Any) -> Plan:
        """Plan a wait for the collectives that gloo is running now (see `hold_barriers`), and then an empty round."""
        earlier = self._in_gloo.copy()

        def wait_for_gloo() -> Sequence[int]:
            """Return the awaited ranks. A wait ends when there are none, so name this rank until gloo is done."""
            return [self._members[self._rank]] if earlier & self._in_gloo else ()

        return chain([wait_for_gloo], self._board.exchange(make_label("barrier"))), []  # a barrier has no outputs

    def _plan_broadcast(self, buffers: Buffers, opts: Any, tensors: list[Tensor]) -> Plan:
        root = opts.rootRank
        if len(tensors) != 1 or not _are_alike(tensors) or not 0 <= root < self._size:
            return None
        ranks = self._members[root:] + self._members[:root]  # rotated, so that the root comes first
        position = (self._rank - root) % self._size
        data = buffers.open(tensors[0], is_written=position > 0)
        channel = (self._number, BROADCAST_TAG)
        return collectives.broadcast(self._progress.messages, channel, ranks, position, data), tensors

    def _plan_all_reduce(self, buffers: Buffers, opts: Any, tensors: list[Tensor]) -> Plan:
        if len(tensors) != 1 or not _is_dense(tensors[0]):
            return None
        reduction = find_reduction(opts.reduceOp.op, tensors[0].dtype)
        if reduction is None:
            return None
        return collectives.all_reduce(self._board, buffers.open(tensors[0], is_written=True), reduction), tensors

    def _plan_all_gather(self, buffers: Buffers, opts: Any, outputs: list[list[Tensor]], inputs: list[Tensor]) -> Plan:
        if not self._is_one_per_rank(outputs, inputs):
            return None
        results = [buffers.open(output, is_written=True) for output in outputs[0]]
        return collectives.all_gather(self._board, results, buffers.open(inputs[0])), outputs[0]

    def _plan_all_gather_single(self, buffers: Buffers, opts: Any, output: Tensor, input: Tensor) -> Plan:
        if not self._is_concatenation(output, input):
            return None
        results = self._split(buffers.open(output, is_written=True))
        return collectives.all_gather(self._board, results, buffers.open(input)), [output]

    def _plan_reduce_scatter(
        self, buffers: Buffers, opts: Any, outputs: list[Tensor], inputs: list[list[Tensor]]
    ) -> Plan:
        if not self._is_one_per_rank(inputs, outputs):
            return None
        return self._plan_reduced_part(buffers, opts, outputs[0], list(map(buffers.open, inputs[0])))

    def _plan_reduce_scatter_single(self, buffers: Buffers, opts: Any, output: Tensor, input: Tensor) -> Plan:
        if not self._is_concatenation(input, output):
            return None
        return self._plan_reduced_part(buffers, opts, output, self._split(buffers.open(input)))

    def _plan_reduced_part(self, buffers: Buffers, opts: Any, output: Tensor, parts: list[memoryview]) -> Plan:
        """Plan a reduce-scatter of `parts`, one for each rank, that leaves this rank's result in `output`."""
        reduction = find_reduction(opts.reduceOp.op, output.dtype)
        if reduction is None:
            return None
        result = buffers.open(output, is_written=True)
        return collectives.reduce_scatter(self._board, result, parts, reduction), [output]

    def _plan_all_reduces(self, buffers: Buffers, opts: Any, tensors: list[Tensor]) -> Plan:
        return _chain_plans([self._plan_all_reduce(buffers, opts, [tensor]) for tensor in tensors])

    def _plan_all_gathers(self, buffers: Buffers, opts: Any, outputs: list[Tensor], inputs: list[Tensor]) -> Plan:
        pairs = zip(outputs, inputs, strict=True)
        return _chain_plans([self._plan_all_gather_single(buffers, opts, *pair) for pair in pairs])

    def _plan_reduce_scatters(self, buffers: Buffers, opts: Any, outputs: list[Tensor], inputs: list[Tensor]) -> Plan:
        pairs = zip(outputs, inputs, strict=True)
        return _chain_plans([self._plan_reduce_scatter_single(buffers, opts, *pair) for pair in pairs])

    def _is_one_per_rank(self, lists: list[list[Tensor]], single: list[Tensor]) -> bool:
        """Return whether `single` has one tensor, and `lists` has one list with a tensor like it for each rank."""
        if len(lists) != 1 or len(single) != 1 or len(lists[0]) != self._size:
            return False
        return _are_alike([*single, *lists[0]]) and all(tensor.shape == single[0].shape for tensor in lists[0])

    def _is_concatenation(self, whole: Tensor, part: Tensor) -> bool:
        return _are_alike([whole, part]) and whole.numel() == self._size * part.numel()

    def _split(self, whole: memoryview) -> list[memoryview]:
        length = len(whole) // self._size
        return [whole[rank * length : (rank + 1) * length] for rank in range(self._size)]


# The keys are the methods of gloo's backend. A planner returns None for arguments that it leaves to gloo.
_PLANNERS: dict[str, Callable[..., Plan]] = {
    "barrier": SharedGroup._plan_barrier,
    "broadcast": SharedGroup._plan_broadcast,
    "allreduce": SharedGroup._plan_all_reduce,
    "allreduce_coalesced": SharedGroup._plan_all_reduces,
    "allgather": SharedGroup._plan_all_gather,
    "_allgather_base": SharedGroup._plan_all_gather_single,
    "all_gather_single_coalesced": SharedGroup._plan_all_gathers,
    "reduce_scatter": SharedGroup._plan_reduce_scatter,
    "_reduce_scatter_base": SharedGroup._plan_reduce_scatter_single,
    "reduce_scatter_single_coalesced": SharedGroup._plan_reduce_scatters,
}


def _prepare_short_sum(board: Board, address: int, size_bytes: int, dtype: torch.dtype, op: Any) -> ShortSum | None:
    """Return the shortcut for the memory at an address; None unless one round and numpy can do its all-reduce."""
    reduction = find_reduction(op, dtype)
    is_short = board.size > 1 and size_bytes > 0 and collectives.takes_one_round(board.size, size_bytes)
    if is_short and reduction is not None and DTYPES[dtype] is not None:
        return ShortSum(board, address, size_bytes, reduction)
    return None


def _allocate_board(progress: ProgressEngine, size_bytes: int) -> int:
    """Append memory to the run's segment, and return its offset. Other groups may be doing the same."""
    segment = progress.segment.reopen()
    try:
        fcntl.flock(segment.fd, fcntl.LOCK_EX)
        return segment.grow(size_bytes)
    finally:
        segment.close()


def _is_dense(tensor: Tensor) -> bool:
    return tensor.is_cpu and tensor.layout is torch.strided


def _is_one_block(tensors: list[Tensor]) -> bool:
    return len(tensors) == 1 and _is_dense(tensors[0]) and tensors[0].is_contiguous()


def _are_alike(tensors: Sequence[Tensor]) -> bool:
    """Return whether tensors are dense, and have one dtype that collectives support."""
    dtype = tensors[0].dtype
    return dtype in DTYPES and all(_is_dense(tensor) and tensor.dtype is dtype for tensor in tensors)


def _chain_plans(plans: list[Plan]) -> Plan:
    """Return the plan that runs several in turn; None if any of them is left to gloo."""
    shared_plans = [plan for plan in plans if plan is not None]
    if not shared_plans or len(shared_plans) < len(plans):
        return None
    all_steps = chain.from_iterable(steps for steps, _ in shared_plans)
    all_outputs = [output for _, outputs in shared_plans for output in outputs]
    return all_steps, all_outputs


def _write_back_after(steps: Steps, buffers: Buffers) -> Steps:
    yield from steps
    buffers.write_back()
