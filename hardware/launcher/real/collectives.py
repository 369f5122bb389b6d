"""Record the operations of a script's own process groups, which stay torch's, with the backend that it has chosen.

Every collective and message passes torch's dispatcher as an operator of the namespace `c10d`, also those that C++
calls, such as the all-reduces of DistributedDataParallel. Each operator gets a kernel for `BackendSelect`, the last
dispatch key before the device's own. `Work.wait` and the wait of functional collectives are wrapped. Payload is counted
as in `metered_group.py`.

Torch's kernels must run without the GIL, which `redispatch` releases and `call_boxed` does not. A thread of gloo takes
the GIL to free an operation's tensors, while it holds the lock of the queue that the next operation enters.
"""
# mypy: disable-error-code="attr-defined, method-assign"

import warnings
from collections.abc import Callable
from contextlib import suppress
from typing import Any
from weakref import WeakKeyDictionary

import torch
import torch.distributed as dist

from hardware.periods import Group, SentLog
from hardware.real.backend.metered_work import record_stalls, stop_recording_stalls
from hardware.real.timing.meter import ANYONE, CommunicationMeter, Log
from harness.environment.patching import patch

OPERATORS = {  # torch's name -> the name in a timeline, and the position of the input tensors
    "allreduce_": ("all_reduce", 0),
    "allreduce_coalesced_": ("all_reduce", 0),
    "allgather_": ("all_gather", 1),
    "allgather_coalesced_": ("all_gather", 1),
    "allgather_into_tensor_coalesced_": ("all_gather", 1),
    "_allgather_base_": ("all_gather", 1),
    "reduce_scatter_": ("reduce_scatter", 1),
    "reduce_scatter_tensor_coalesced_": ("reduce_scatter", 1),
    "_reduce_scatter_base_": ("reduce_scatter", 1),
    "alltoall_": ("all_to_all", 1),
    "alltoall_base_": ("all_to_all", 1),
    "broadcast_": ("broadcast", 0),
    "scatter_": ("scatter", 1),
    "reduce_": ("reduce", 0),
    "gather_": ("gather", 1),
    "barrier": ("barrier", 0),
    "send": ("send", 0),
    "recv_": ("recv", 0),
    "recv_any_source_": ("recv", 0),
}
_ROOT_GIVES = {"broadcast": True, "scatter": True, "reduce": False, "gather": False}  # whether the root is the sender
_Entry = tuple[Log, int, bool]  # an operation's log, its place there, and whether it is asynchronous
_Key = torch.DispatchKey
_IS_GPU = {_Key.CPU: False, _Key.SparseCPU: False, _Key.CUDA: True, _Key.SparseCUDA: True}  # others are not recorded


class Collectives:
    """Records all operations of this process from now on.

    Args:
        meter: takes the records.
        on_gpu: is called with the tensors of each operation on a GPU, before it is recorded.

    Attributes:
        sent: what the rank has sent, and to which ranks.
    """

    def __init__(self, meter: CommunicationMeter, rank: int, on_gpu: Callable[[Any], None]) -> None:
        self._meter = meter
        self._on_gpu = on_gpu
        self._unknown = f"other waits of rank {rank}"  # the name of the log that `_begin_unknown` uses
        self._entries: WeakKeyDictionary[dist.Work, _Entry] = WeakKeyDictionary()
        self._latest: dist.Work | None = None  # kept, so that the caller of its operator gets the same Python object
        self.sent = SentLog()
        self._ranks = dict[str, tuple[list[int], Group]]()  # the results of `_get_ranks`, by the group's name
        self.attach()

    def attach(self) -> None:
        """Begin to record."""
        self._library = torch.library.Library("c10d", "IMPL")
        self._functional = torch.library.Library("_c10d_functional", "IMPL")
        with warnings.catch_warnings():
            warnings.simplefilter("ignore")  # torch warns of kernels that are replaced
            for name in OPERATORS:
                self._library.impl(name, self._make_kernel(name), "BackendSelect", with_keyset=True)
            for key in ("CPU", "CUDA"):
                self._wrap_functional_wait(key)
        record_stalls(self._meter)
        self._timed_wait = patch(dist.Work, "wait", self._wrap_wait(dist.Work.wait))

    def detach(self) -> None:
        """Give torch its own kernels back."""
        self._library._destroy()
        self._functional._destroy()
        stop_recording_stalls()
        self._timed_wait.undo()

    def release(self) -> None:
        """Drop the handle of the latest operation, which keeps its tensors alive."""
        self._latest = None

    def _wrap_functional_wait(self, key: str) -> None:
        operator = torch.ops._c10d_functional.wait_tensor.default

        def wait(tensor: torch.Tensor) -> Any:
            with self._meter.record_stall():
                return operator._op_dk(_Key.CompositeExplicitAutograd, tensor)

        self._functional.impl("wait_tensor", wait, key, allow_override=True)

    def _make_kernel(self, name: str) -> Callable[..., Any]:
        """Return a kernel that records the start of an operator, and runs it. `_wrap_wait` records the end."""
        operator = getattr(torch.ops.c10d, name).default
        kind, payload_at = OPERATORS[name]
        meter = self._meter
        positions = {argument.name: position for position, argument in enumerate(operator._schema.arguments)}
        group_at = positions["process_group"]  # each `..._at` is a position among the operator's arguments
        async_at = positions.get("async_op")
        peer_at = positions.get("dst", positions.get("src"))

        def call(keys: Any, *arguments: Any) -> Any:
            keys = keys.remove(_Key.BackendSelect)
            is_on_gpu = _IS_GPU.get(keys.highestPriorityTypeId())
            if is_on_gpu is None:
                return operator.redispatch(keys, *arguments)
            if is_on_gpu:
                self._on_gpu(arguments[0])
            group = dist.ProcessGroup.unbox(arguments[group_at])
            size_bytes = 0 if kind == "barrier" else _count_bytes(arguments[payload_at])
            if "tag" in positions:  # a message, and not a collective
                log = meter.messages
                peer = ANYONE if peer_at is None else arguments[peer_at]
                route = (group.rank(), peer) if kind == "send" else (peer, group.rank())
                description = kind, size_bytes, group.group_name, arguments[positions["tag"]], *route
                place = meter.start(log, size_bytes if kind == "send" else 0, description)
                if kind == "send":
                    global_ranks, _ = self._get_ranks(group)
                    self.sent.add(size_bytes, frozenset(global_ranks[rank] for rank in route))
            else:
                if kind in _ROOT_GIVES and (arguments[positions["root_rank"]] == group.rank()) != _ROOT_GIVES[kind]:
                    size_bytes = 0  # this rank only receives
                log = self._get_log(group.group_name)
                sent_bytes = size_bytes if group.size() > 1 else 0
                place = meter.start(log, sent_bytes, (kind, size_bytes))
                _, members = self._get_ranks(group)
                self.sent.add(sent_bytes, members)
            result = operator.redispatch(keys, *arguments)
            work = self._latest = dist.Work.unbox(result[-1] if isinstance(result, tuple) else result)
            if work is None:  # NCCL returns no handle for an operation on the caller's own stream, or in a batch
                meter.finish(log, place)
                return result
            is_async = async_at is None or len(arguments) <= async_at or arguments[async_at]  # defaults are left out
            self._entries[work] = log, place, is_async
            if is_async and log is not meter.messages:
                meter.leave_running(log, place, kind)
                with suppress(RuntimeError):  # some of gloo's operations have no future: they end when `wait` returns
                    work.get_future().add_done_callback(lambda _: meter.complete(log, place))
            return result

        return call

    def _wrap_wait(self, wait: Callable[..., bool]) -> Callable[..., bool]:
        meter = self._meter

        def wait_and_record(work: dist.Work, *arguments: Any, **options: Any) -> bool:
            log, place, is_async = self._entries.pop(work) if work in self._entries else self._begin_unknown()
            self._latest = None
            blocked_s = meter.stopwatch.now() if is_async else None  # a synchronous call blocks from its start
            try:
                return wait(work, *arguments, **options)
            finally:
                meter.finish(log, place, blocked_s)

        return wait_and_record

    def _begin_unknown(self) -> _Entry:
        """Record a wait for a handle that no operator has returned, such as that of a batch of NCCL's messages."""
        log = self._get_log(self._unknown)
        return log, self._meter.start(log, 0, ("wait", 0)), True

    def _get_ranks(self, group: dist.ProcessGroup) -> tuple[list[int], Group]:
        """Return the global ranks of a group, in its order and as a set."""
        name = group.group_name
        if name not in self._ranks or len(self._ranks[name][0]) != group.size():
            try:
                ranks = dist.get_process_group_ranks(group)
            except KeyError, ValueError:  # torch does not list a group that the script has built itself
                ranks = list(range(group.size()))
            self._ranks[name] = ranks, frozenset(ranks)
        return self._ranks[name]

    def _get_log(self, group: str) -> Log:
        return self._meter.collectives.get(group) or self._meter.collectives.setdefault(group, Log())


def _count_bytes(tensors: Any) -> int:
    if isinstance(tensors, list):
        return sum([_count_bytes(part) for part in tensors])
    return tensors._indices().nbytes + tensors._values().nbytes if tensors.is_sparse else tensors.nbytes
