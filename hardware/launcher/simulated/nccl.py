"""Refuse what NCCL refuses or ignores, where a script has chosen it for a process group.

The rules are those of torch's ProcessGroupNCCL.cpp and of NCCL's init.cc.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from types import SimpleNamespace

import torch
import torch.distributed as dist

from hardware.launcher.simulated.cuda.refusals import refused
from hardware.launcher.simulated.ranks.device import RankHost
from hardware.launcher.simulated.ranks.store import RankStore
from harness.environment.patching import patch


class NcclRules:
    """Refuses the operations of one rank on a process group that real NCCL would refuse.

    Args:
        name: a name of the group that no other group has had.
        backend: the backend that the script has named: NCCL alone, or NCCL for GPUs and gloo for the CPU.
        rank: the global rank.
        store: the rank's store, through which ranks learn who uses which GPU.
        is_eager: whether the group is bound to a device, so that it has one communicator for everything.
    """

    def __init__(
        self, name: str, backend: str, rank: int, device: RankHost, store: RankStore, is_eager: bool = False
    ) -> None:
        self.is_eager = is_eager
        self._name = name
        self._is_alone = backend == dist.Backend.NCCL  # the group has no gloo backend for the CPU's tensors
        self._rank = rank
        self._device = device
        self._store = store.view(space="nccl")
        self._gpus = set[int]()  # the GPUs with which the rank has joined the group

    @property
    def device_types(self) -> list[torch.device]:
        """The devices whose tensors the group takes; torch puts pickled objects there to send them."""
        return [torch.device("cuda" if self._is_alone and self._device.is_apart() else "cpu")]

    def carries(self, tensor: torch.Tensor) -> bool:
        """Return whether a tensor goes over NCCL, and not over the group's gloo backend."""
        return self._is_alone or tensor.is_cuda

    def check(self, operation: str, tensor: torch.Tensor) -> None:
        """Refuse a CPU tensor, which NCCL cannot send, and a GPU that two ranks of the group use.

        Raises:
            RuntimeError: if the tensor is on the CPU, unless the script uses no GPU and the CPU stands for one.
            DistBackendError: if another rank uses the same GPU.
        """
        if tensor.is_cuda:
            if tensor.device.index not in self._gpus:
                self._join(tensor.device.index)
        elif self._is_alone and self._device.is_apart():
            raise RuntimeError(
                f"{operation}: No backend type associated with device type cpu: NCCL exchanges tensors on GPUs alone; "
                'move the tensor to the GPU, or make the group with backend="cpu:gloo,cuda:nccl"'
            )

    def check_message(self, operation: str, tensor: torch.Tensor, peer: int | None, tag: int) -> None:
        """Refuse a message that NCCL cannot match; see `check` for its tensor.

        Raises:
            NotImplementedError: if the message is to come from anyone.
            ValueError: if it has a tag.
        """
        self.check(operation, tensor)
        if not self.carries(tensor):
            return
        if peer is None:
            raise NotImplementedError(
                "ProcessGroupNCCL does not support recvAnysource: name the rank to receive from, or use a gloo group"
            )
        if tag:
            raise ValueError(
                f"{operation} with tag {tag}: NCCL ignores tags, and matches messages in the order in which they are "
                "sent; leave the tag out, or use a gloo group"
            )

    def _join(self, gpu: int) -> None:
        """Claim a GPU for this rank in the group, and refuse it if another rank has claimed it."""
        key = f"{self._name}/{torch.cuda.get_device_properties(gpu).uuid}"
        other = int(self._store.compare_set(key, "", str(self._rank)))
        if other != self._rank:
            raise dist.DistBackendError(
                f"ncclInvalidUsage: Duplicate GPU detected: ranks {other} and {self._rank} both use cuda:{gpu}, and "
                'NCCL takes one rank a GPU; call torch.cuda.set_device(int(os.environ["LOCAL_RANK"])) first'
            )
        self._gpus.add(gpu)


def rules(
    name: str, backend: str, rank: int, device: RankHost, store: RankStore, is_bound: bool = False
) -> NcclRules | None:
    """Return the rules of a group, or None if the script has chosen another library for all its tensors.

    Args:
        is_bound: whether the script has given a `device_id`. Later groups inherit that of the default group.
    """
    if backend == dist.Backend.UNDEFINED or "nccl" in backend:
        default = getattr(dist.group.WORLD, "rules", None)
        return NcclRules(name, backend, rank, device, store, is_bound or (default is not None and default.is_eager))
    return None


class ProcessGroupNCCL:
    """A stand-in for torch's class, which a CPU build lacks, so that scripts can set its (ignored) options."""

    NCCL_CTA_POLICY_DEFAULT, NCCL_CTA_POLICY_EFFICIENCY, NCCL_CTA_POLICY_ZERO = range(3)
    NCCLConfig = SimpleNamespace
    __init__ = refused("a ProcessGroupNCCL of your own", "call init_process_group or new_group")

    class Options:
        """The options of a group."""

        def __init__(self, is_high_priority_stream: bool = False) -> None:
            self.is_high_priority_stream = is_high_priority_stream
            self.config = SimpleNamespace()


@contextmanager
def with_options() -> Iterator[None]:
    """Let `torch.distributed` have a ProcessGroupNCCL in this block."""
    group = getattr(dist, "ProcessGroupNCCL", ProcessGroupNCCL)
    with patch(dist, "ProcessGroupNCCL", group, may_be_missing=True):  # only CUDA builds have it
        yield
