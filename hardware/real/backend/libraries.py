"""Creates torch's gloo and NCCL backends for a group, and opens NCCL's connections before they are needed."""
# mypy: disable-error-code="attr-defined, call-arg"

import os
from collections.abc import Callable, Iterable, Sequence
from contextlib import AbstractContextManager, nullcontext, suppress
from dataclasses import dataclass
from datetime import timedelta
from functools import partial
from pathlib import Path
from typing import Any, override

import torch
import torch.distributed as dist

from hardware.real.backend import pair_gather
from hardware.routes import Pairs

LOOPBACK = "127.0.0.1"
Message = tuple[bool, torch.Tensor, int]  # whether the message is a receive, its tensor, the peer's rank in the group


@dataclass(frozen=True)
class Connections:
    """The connections that a new NCCL group opens.

    Args:
        pairs: the pairs of global ranks whose messages go over NCCL.
        untimed: returns a context in which the run's clock is paused.
        on_cpus: the global ranks without a GPU. A group with one of them uses gloo.
        batched_pairs: those `pairs` whose messages are all in batches, which use the group's communicator.
    """

    pairs: Pairs = ()
    untimed: Callable[[], AbstractContextManager[object]] = nullcontext
    on_cpus: tuple[int, ...] = ()
    batched_pairs: Pairs = ()


class Library:
    """One of torch's backends for one group.

    Attributes:
        kind: torch's name of its type.
        group: a plain process group around the backend, for the calls that backends do not offer to Python.
    """

    def __init__(self, backend: Any, name: str, options: Any) -> None:
        self.backend = backend
        self.kind = getattr(dist.ProcessGroup.BackendType, name.upper())
        self.group = dist.ProcessGroup(options.store, options.group_rank, options.group_size)
        self.group._register_backend(torch.device("cuda" if name == "nccl" else "cpu"), self.kind, backend)

    def collective(self, name: str) -> Callable[..., dist.Work]:
        """Return the function that runs a collective. Only `group` offers coalesced all-gathers and reduce-scatters."""
        return getattr(self.group if name.endswith(("single_coalesced", "gather_coalesced")) else self.backend, name)


class GlooLibrary(Library):
    """Gloo, which listens at an address. The constructor waits for all ranks of the group."""

    def __init__(self, options: Any, timeout: timedelta, address: str) -> None:
        gloo_options = dist.ProcessGroupGloo._Options()
        gloo_options._timeout = timeout
        gloo_options._devices = [dist.ProcessGroupGloo.create_device(hostname=address)]
        store = dist.PrefixStore("gloo", options.store)
        backend = dist.ProcessGroupGloo(store, options.group_rank, options.group_size, gloo_options)
        super().__init__(backend, "gloo", options)
        self._is_pair_on_network = options.group_size == 2 and address != LOOPBACK  # see `pair_gather.py`

    @override
    def collective(self, name: str) -> Callable[..., dist.Work]:
        if self._is_pair_on_network and name == "allgather":
            return partial(pair_gather.gather_list, self.backend)
        if self._is_pair_on_network and name == "_allgather_base":
            return partial(pair_gather.gather_single, self.backend)
        return super().collective(name)


def request_early_connections() -> None:
    """Let NCCL connect all its algorithms when it creates a communicator, unless the user has chosen otherwise.

    From 2.22 on, NCCL connects each algorithm (rings, trees, NVLS) at its first use (`runtimeConn` in src/init.cc and
    src/enqueue.cc). `NcclLibrary.connect` reduces one element, but a large gradient may take another algorithm, which
    would then connect on the clock. Our variable would override NCCL's files (src/misc/param.cc), so look there first.
    """
    for file in (os.environ.get("NCCL_CONF_FILE") or os.path.expanduser("~/.nccl.conf"), "/etc/nccl.conf"):
        with suppress(OSError):
            if any(line.startswith(b"NCCL_RUNTIME_CONNECT=") for line in Path(file).read_bytes().splitlines()):
                return
    os.environ.setdefault("NCCL_RUNTIME_CONNECT", "0")


def pose_as_host(rank: int) -> None:
    """Let NCCL take this process for a host of its own, so that it accepts other ranks on the same GPU.

    NCCL refuses two ranks with the same GPU and the same hash of their host (`initTransportsRank` in src/init.cc), and
    `NCCL_HOSTID` replaces what is hashed (src/misc/utils.cc). That also works in versions which do not know
    `NCCL_MULTI_RANK_GPU_ENABLE`. The ranks then exchange their tensors over the loopback's sockets.
    """
    os.environ |= {"NCCL_HOSTID": f"twinclock-{rank}", "NCCL_NET": "Socket", "NCCL_MNNVL_ENABLE": "0"}


class NcclLibrary(Library):
    """NCCL on one GPU, with a communicator for the group and one for each pair that exchanges single messages.

    Up to torch 2.15, `ProcessGroupNCCL` creates the pairs' communicators itself. It is not bound to the device (torch's
    `device_id`), since all single messages would then queue on one stream.

    From 2.16 on, it is `ProcessGroupNCCL2`, which has one communicator. Without a device it takes GPU `rank % devices`,
    which is the wrong one on a partly used host. So it gets the device, and each pair gets a backend of its own.

    `ProcessGroupNCCLLazy` would create such backends, but two ranks may wait for each other under different names: it
    numbers a pair by its ranks in the group, with a counter that all groups of a process share (`nextPairAttempt` in
    LazyBackend.hpp). The counters differ if only one of the two ranks was in such a pair of another group.
    """

    def __init__(self, options: Any, timeout: timedelta, device: torch.device) -> None:
        request_early_connections()
        self._name = options.group_id
        self._store = options.store
        self._rank = options.group_rank
        self._size = options.group_size
        self._global_ranks = list(options.global_ranks_in_group or range(self._size))
        self._timeout = timeout
        self._device = device
        self._is_nccl2 = dist.ProcessGroupNCCL is getattr(dist, "ProcessGroupNCCL2", None)
        self._pairs: dict[int, Any] = {}  # the backends of pairs, by the peer's rank in the group
        backend = self._create_backend(self._name, self._rank, self._size, options.global_ranks_in_group)
        super().__init__(backend, "nccl", options)

    def _create_backend(self, name: str, rank: int, size: int, global_ranks: Sequence[int]) -> Any:
        """Create the backend of the group or of a pair. Its ranks find each other under `name` in the group's store."""
        options: Any = dist.ProcessGroupNCCL.Options()
        options._timeout = self._timeout
        options.group_name = name
        options.global_ranks_in_group = list(global_ranks)
        store = dist.PrefixStore(f"nccl/{name}", self._store)
        if self._is_nccl2:  # this constructor opens the communicator, and so waits for the other ranks
            return dist.ProcessGroupNCCL(store, rank, size, options, self._device)
        return dist.ProcessGroupNCCL(store, rank, size, options)

    def _create_pair(self, peer: int) -> Any:
        """Create the backend of this rank and a peer. The lower of the two is its rank 0."""
        pair = sorted((self._rank, peer))
        name = f"{self._name}/pair-{pair[0]}-{pair[1]}"
        global_ranks = [self._global_ranks[rank] for rank in pair]
        return self._create_backend(name, pair.index(self._rank), 2, global_ranks)

    def message(self, receives: bool, tensor: torch.Tensor, peer: int) -> dist.Work:
        """Start a send or a receive, with tag 0, on the communicator of the two ranks."""
        if not self._is_nccl2:
            return _start_message(self.backend, receives, tensor, peer)
        if peer not in self._pairs:
            self._pairs[peer] = self._create_pair(peer)
        peer_in_pair = 1 if peer > self._rank else 0
        return _start_message(self._pairs[peer], receives, tensor, peer_in_pair)

    def batch(self, messages: Iterable[Message]) -> dist.Work:
        """Start messages as one kernel on the group's communicator, so that no message waits for another."""
        self.group._start_coalescing(self._device)
        for message in messages:
            _start_message(self.backend, *message)
        return self.group._end_coalescing(self._device)

    def close_pairs(self) -> None:
        """Shut down the backends of pairs. Each may wait for its peer, so all ranks go in the same order."""
        for peer in sorted(self._pairs):
            self._pairs.pop(peer).shutdown()

    def connect(self, peers: Sequence[int], batched_peers: Sequence[int]) -> None:
        """Use each communicator and connection once. All ranks of the group call this.

        The first use blocks the host until the other ranks arrive, and is far slower than later uses. Communicators of
        two ranks take memory, so only neighbors in the group get one now: these are the stages of a pipeline.

        Args:
            peers: the ranks that this one exchanges messages with, in increasing order.
            batched_peers: those of them that it sends only batches, as in gossip. These get no communicator.
        """

        def make_element() -> torch.Tensor:
            return torch.zeros(1, device=self._device)

        def finish(work: dist.Work) -> None:
            work.wait()
            torch.cuda.synchronize(self._device)  # kernels of different communicators must not wait for each other

        finish(self.backend.allreduce([make_element()], dist.AllreduceOptions()))  # uses the group's communicator
        if peers:  # one batch sends to every peer, and receives from it
            finish(self.batch([(receives, make_element(), peer) for peer in peers for receives in (False, True)]))
        for peer in peers:
            is_neighbor = abs(peer - self._rank) in (1, self._size - 1)  # the first and the last rank are neighbors too
            if is_neighbor and peer not in batched_peers:  # the lower rank sends first, and then the higher one
                finish(self.message(receives=peer < self._rank, tensor=make_element(), peer=peer))
                finish(self.message(receives=peer > self._rank, tensor=make_element(), peer=peer))


def _start_message(backend: Any, receives: bool, tensor: torch.Tensor, peer: int) -> dist.Work:
    return (backend.recv if receives else backend.send)([tensor], peer, 0)
