"""Where a simulation computes its values: on threads of this machine, or with the help of a real GPU.

Tensors stay on the CPU either way. On a GPU torch would choose other operators, and virtual times would change.
"""

import ctypes
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from typing import Any

import torch

from hardware.simulated.costs.compute import Compute, Measured
from harness.environment.cuda_switches import switched
from harness.environment.dispatch_mode import DispatchMode
from harness.environment.torch_private import tree_map_only
from harness.errors import require

FIELD = "hardware.values_on"
MAX_THREADS = 1024
MIN_ELEMENTS = 2**16  # smaller inputs are not worth copying to the GPU; assumed
M_TRIM_THRESHOLD, M_MMAP_THRESHOLD, M_ARENA_MAX = -1, -3, -8  # mallopt(3)
OMP_PAUSE_SOFT = 1
_pause_openmp = getattr(ctypes.CDLL(None), "omp_pause_resource_all", None)  # from torch's OpenMP; None before version 5
_NAMES = ("mm", "addmm", "bmm", "baddbmm", "convolution", "convolution_backward")
_OFFLOADED = {getattr(torch.ops.aten, name).default for name in _NAMES}


class RealValues:
    """The real processors that compute for the simulated rank whose turn it is.

    Args:
        setting: a number of threads, or "cuda" for the current GPU and as many threads as torch uses now.
    """

    def __init__(self, setting: int | str = 1) -> None:
        is_valid = setting == "cuda" or (isinstance(setting, int) and 1 <= setting <= MAX_THREADS)
        require(is_valid, FIELD, f"must be a number of threads from 1 to {MAX_THREADS}, or cuda", setting)
        self._setting = setting
        self.num_threads = setting if isinstance(setting, int) else torch.get_num_threads()

    def check(self, compute: Compute) -> None:
        """Refuse a missing GPU, and a cost model whose virtual times would change with these processors."""
        rule = "must be 1 with hardware/compute=measured, which charges the time of one thread"
        require(self._setting == 1 or not isinstance(compute, Measured), FIELD, rule, self._setting)
        rule = f"must be a number of threads, since torch {torch.__version__} sees no GPU here"
        require(self._setting != "cuda" or torch.cuda.is_available(), FIELD, rule, self._setting)

    def share_heap(self) -> None:
        """Let ranks of a large model reuse each other's freed memory, from now on in this process.

        glibc gives each thread its own heap, in which every rank would fault in pages for its own activations. It fixes
        the number of heaps once a process has more than eight, so call this early.
        """
        if self._setting != 1 and (mallopt := getattr(ctypes.CDLL(None), "mallopt", None)):  # only glibc has mallopt
            mallopt(M_ARENA_MAX, 1)  # all threads use one heap,
            mallopt(M_MMAP_THRESHOLD, 32 << 20)  # which serves all blocks below 32 MiB,
            mallopt(M_TRIM_THRESHOLD, 1 << 30)  # and keeps up to 1 GiB of freed memory from the system

    @contextmanager
    def used(self) -> Iterator[None]:
        """Run this block's operators on the chosen threads or GPU. Enter it before the modes that charge operators."""
        torch.set_num_threads(self.num_threads)
        with _Offload() if self._setting == "cuda" else nullcontext():
            yield


def release_threads() -> None:
    """End the OpenMP threads of the calling thread; its next operator starts new ones.

    Every rank's thread has its own OpenMP threads. Once these outnumber the cores, libgomp lets them sleep between two
    operators, and waking them made a transformer's step a third slower.
    """
    if _pause_openmp is not None:
        _pause_openmp(OMP_PAUSE_SOFT)


class _Offload(DispatchMode):
    """Runs large matmuls and convolutions on the GPU, and returns the results with the strides of CPU results."""

    def __torch_dispatch__(self, func: Any, types: Any, args: tuple = (), kwargs: dict | None = None) -> Any:
        is_supported = not types and func in _OFFLOADED  # `types` lists the tensor subclasses among the arguments
        if not is_supported or not _is_worth_offloading([arg for arg in args if torch.is_tensor(arg)]):
            return func(*args, **(kwargs or {}))
        with switched(tf32=False), torch.backends.cudnn.flags(enabled=True, deterministic=True, allow_tf32=None):
            results = func(*tree_map_only(torch.Tensor, torch.Tensor.cuda, args), **(kwargs or {}))
        return tree_map_only(torch.Tensor, lambda result: result.contiguous().cpu(), results)


def _is_worth_offloading(inputs: list[torch.Tensor]) -> bool:
    """Return whether the inputs are large dense floats, and not channels-last, a layout that the result would lose."""
    for tensor in inputs:
        is_dense_float = tensor.is_cpu and tensor.layout is torch.strided and tensor.is_floating_point()
        if not is_dense_float or (tensor.dim() >= 4 and not tensor.is_contiguous()):
            return False
    return sum(tensor.numel() for tensor in inputs) >= MIN_ELEMENTS
