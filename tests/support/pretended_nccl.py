"""A stand-in for torch's ProcessGroupNCCL that keeps NCCL's ordering rules, and moves the values over gloo.

A communicator has one stream, here a thread. A kernel holds it until all its messages have arrived, however small they
are. Single messages use the communicator of their two ranks, batches and collectives that of the group. Tags are
ignored. So what would hang over NCCL times out here. Waits block the host, which is stricter than CUDA.
Two ranks on one GPU are refused, unless their NCCL_HOSTID differs.

With torch 2.16 or later, or with PRETENDED_NCCL2=1, the stand-in is that of ProcessGroupNCCL2.
"""

import os
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from functools import partialmethod
from types import SimpleNamespace

import torch
import torch.distributed as dist
from torch.utils._pytree import tree_leaves

from hardware.real.backend import staging

COLLECTIVES = (
    *("allreduce", "allreduce_coalesced", "broadcast", "reduce", "allgather", "_allgather_base", "gather", "scatter"),
    *("reduce_scatter", "_reduce_scatter_base", "alltoall", "alltoall_base", "barrier"),
)
GROUP, PAIR = range(2)  # gloo's tags, which keep the communicators apart
_last = {}  # the last kernel of each stream
_batch = None  # the messages of the batch that is open


class Kernel(dist.Work):
    def __init__(self, stream, tag, messages):
        super().__init__()
        self._future, _last[stream] = stream.submit(self._run, tag, messages), self

    @staticmethod
    def _run(tag, messages):
        for work in [staging.message(call, gets, tensors, peer, tag) for call, gets, tensors, peer in messages]:
            work.wait()

    def wait(self, timeout=None):
        self._future.result()
        return True


class PretendedNccl(dist.ProcessGroupGloo):
    Options = SimpleNamespace

    def __init__(self, store, rank, size, options):
        chosen = dist.ProcessGroupGloo._Options()
        chosen._timeout, chosen._devices = options._timeout, [self.create_device(hostname="127.0.0.1")]
        super().__init__(store, rank, size, chosen)
        store.set(f"seat {rank}", f"{os.environ.get('NCCL_HOSTID')} {torch.cuda.current_device()}")
        assert len({store.get(f"seat {peer}") for peer in range(size)}) == size, "Duplicate GPU detected"
        self.streams = defaultdict(lambda: ThreadPoolExecutor(1))  # by peer; None for the group's

    def collective(self, name, *arguments):
        self.check(arguments)
        if kernel := _last.get(self.streams[None]):
            kernel.wait()
        work = staging.collective(getattr(super(), name), *arguments)
        return work if arguments[-1].asyncOp else None

    def message(self, name, tensors, peer, tag):
        self.check(tensors)
        message = getattr(super(), name), name == "recv", tensors, peer
        if _batch is None:
            return self.start_single(message, peer)
        assert None in self.streams, "all ranks must take part in the first call of a group"
        return _batch.append(message)

    def start_single(self, message, peer):
        return Kernel(self.streams[peer], PAIR, [message])

    def check(self, arguments):
        for tensor in filter(torch.is_tensor, tree_leaves(arguments)):
            assert tensor.is_cuda and tensor.is_contiguous() and tensor.dtype != torch.int16, "NCCL refuses it"

    send, recv, recv_anysource = partialmethod(message, "send"), partialmethod(message, "recv"), None


for _name in COLLECTIVES:
    setattr(PretendedNccl, _name, partialmethod(PretendedNccl.collective, _name))


class PretendedNccl2(PretendedNccl):
    """Has one communicator, on one device. Torch's default device may be the wrong one, so here there is no default."""

    def __init__(self, store, rank, size, options, device_id):
        super().__init__(store, rank, size, options)
        self.device = device_id

    def start_single(self, message, peer):
        assert self.size() == 2, "single messages to different peers would wait for each other"
        return Kernel(self.streams[None], GROUP, [message])

    def check(self, arguments):
        super().check(arguments)
        for tensor in filter(torch.is_tensor, tree_leaves(arguments)):
            assert tensor.device == self.device, f"the backend is bound to {self.device}"


def _start_coalescing(group, device):
    global _batch
    _batch = []


def _end_coalescing(group, device):
    global _batch
    messages, _batch = _batch, None
    return Kernel(group._get_backend(device).streams[None], GROUP, messages)


def synchronize(device=None):
    for kernel in list(_last.values()):
        kernel.wait()


def install():
    if torch.__version__ >= (2, 16) or os.environ.get("PRETENDED_NCCL2") == "1":
        dist.ProcessGroupNCCL = dist.ProcessGroupNCCL2 = PretendedNccl2
    else:
        dist.ProcessGroupNCCL = PretendedNccl
    dist.ProcessGroup._start_coalescing, dist.ProcessGroup._end_coalescing = _start_coalescing, _end_coalescing
