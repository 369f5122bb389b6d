"""Chooses the route of each send and receive of a real process group, and records the message.

A message goes through shared memory if the group has it, and over NCCL if `routes.py` allows that. All others go over
gloo, which gets a GPU's tensor as a copy in the host's memory.
"""

import torch.distributed as dist
from torch import Tensor

from hardware import routes
from hardware.python_groups import unwrap_tensors
from hardware.real.backend import staging
from hardware.real.backend.arguments import count_bytes
from hardware.real.backend.libraries import GlooLibrary, NcclLibrary
from hardware.real.backend.metered_work import MeteredWork
from hardware.real.timing.meter import ANYONE, CommunicationMeter
from hardware.real.transport.group import SharedGroup
from harness.core.contract.timekeeping import NO_UNTIMED_MESSAGES
from harness.errors import UserError


class MeteredMessages:
    """The sends and receives of one rank in one group.

    Args:
        group: torch's name of the group.
        rank: the rank in that group.
        direct_routes: the messages that NCCL carries.
        on_gpu: whether the worker's tensors are on a GPU.
    """

    def __init__(
        self,
        meter: CommunicationMeter,
        group: str,
        rank: int,
        gloo: GlooLibrary,
        nccl: NcclLibrary | None,
        shared: SharedGroup | None,
        direct_routes: routes.Routes,
        on_gpu: bool,
    ) -> None:
        self._meter = meter
        self._group = group
        self._own_rank = rank
        self._gloo = gloo
        self._nccl = nccl
        self._shared = shared
        self._routes = direct_routes
        self._on_gpu = on_gpu

    def start(self, name: str, tensors: list[Tensor], peer: int | None, tag: int) -> dist.Work:
        """Begin a send or a receive: in shared memory if possible, and otherwise over gloo or NCCL."""
        tensors = unwrap_tensors(tensors)
        place = self._log_message(name, tensors, peer, tag)
        receives = name != "send"
        handle = self._shared.start_message(not receives, tensors, peer, tag) if self._shared else None
        if handle is not None:
            log = self._meter.messages
            if handle.is_done:  # this call has done all the copying, so no wait would count it as communication
                self._meter.finish(log, place)
            return MeteredWork(handle, self._meter, log, place)

        call = getattr(self._gloo.backend, name)
        arguments = (tag,) if peer is None else (peer, tag)
        if not self._on_gpu:
            work = call(tensors, *arguments)
        elif self._routes.is_direct(peer, tag):
            assert self._nccl is not None and peer is not None
            work = self._nccl.message(receives, _require_gpu(tensors[0]), peer)
        else:  # gloo carries a copy in the host's memory
            self._meter.count_host_bytes(0 if receives else count_bytes(tensors))
            work = staging.message(call, receives, tensors, *arguments)
        return MeteredWork(work, self._meter, self._meter.messages, place)

    def batch(self, operations: list[dist.P2POp]) -> list[dist.Work]:
        """Start the messages of `batch_isend_irecv`, and return their handles. The NCCL messages end together."""
        if self._shared is not None:
            return self._start_sends_first(operations)
        direct = [operation for operation in operations if self._routes.is_direct(operation.group_peer, operation.tag)]
        # Receives begin first. Otherwise gloo's notice of a receive waits behind the data of a send to the same peer.
        receives_first = sorted(operations, key=lambda operation: operation.op is dist.isend)
        works = {operation: routes.begin(operation) for operation in receives_first if operation not in direct}
        if direct:  # NCCL starts these messages in one call, and returns one handle for all of them
            assert self._nccl is not None
            messages = [(p2p.op is dist.irecv, _require_gpu(p2p.tensor), p2p.group_peer) for p2p in direct]
            places = []
            for receives, tensor, peer in messages:
                places.append(self._log_message("recv" if receives else "send", [tensor], peer, 0))
            work = self._nccl.batch(messages)
            for operation, place in zip(direct, places, strict=True):
                works[operation] = MeteredWork(work, self._meter, self._meter.messages, place)
        return [works[operation] for operation in operations]

    def _start_sends_first(self, operations: list[dist.P2POp]) -> list[dist.Work]:
        """Start a batch in shared memory, so that the peers can copy this rank's messages while it copies theirs."""
        works = {}
        for name, function in (("send", dist.isend), ("recv", dist.irecv)):
            for p2p in operations:
                if p2p.op is function:
                    works[p2p] = self.start(name, [p2p.tensor], p2p.group_peer, p2p.tag)
        return [works[operation] for operation in operations]

    def _log_message(self, name: str, tensors: list[Tensor], peer: int | None, tag: int) -> int:
        """Record that a message begins, and return its place in the log."""
        if self._meter.get_untimed_block() is not None:
            raise UserError(NO_UNTIMED_MESSAGES)
        size_bytes = count_bytes(tensors)
        peer_rank = ANYONE if peer is None else peer
        sends = name == "send"
        source, target = (self._own_rank, peer_rank) if sends else (peer_rank, self._own_rank)
        call = name, size_bytes, self._group, tag, source, target  # a `meter.Call`
        return self._meter.start(self._meter.messages, size_bytes if sends else 0, call)


def _require_gpu(tensor: Tensor) -> Tensor:
    if tensor.is_cpu:
        raise UserError(
            "a message between ranks of Preflight.direct_pairs goes over NCCL, and this tensor is on the CPU: move it "
            "to worker.device, or give the message a tag other than 0"
        )
    return unwrap_tensors(tensor)
