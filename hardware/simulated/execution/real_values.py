"""Where a simulation keeps and computes its tensors: on threads of this machine, or on a real GPU.

All ranks share that GPU and its default stream, so values are computed in the order of the ranks' turns.
The meter sees the same operators as on the CPU, and their prices depend only on shapes. `costs/metering.py` and
`costs/cuda_composites.py` translate the exceptions. Autocast is left as it is, although it chooses float32 for some
more operators on CUDA.
"""

import ctypes
import gc
from collections.abc import Iterator
from contextlib import contextmanager

import torch

from hardware.simulated.costs.compute import Compute, Measured
from hardware.simulated.costs.cuda_composites import Recordings, replace_composites
from hardware.simulated.torch_backend.cuda_streams import keep_default_stream
from hardware.simulated.torch_backend.torch_world import is_rank
from harness.core.declarations.deferred import reading_at_once
from harness.environment.cuda_switches import deterministic_cudnn
from harness.errors import require

FIELD = "hardware.values_on"
MAX_THREADS = 1024
M_TRIM_THRESHOLD, M_MMAP_THRESHOLD, M_ARENA_MAX = -1, -3, -8  # mallopt(3)
OMP_PAUSE_SOFT = 1
_pause_openmp = getattr(ctypes.CDLL(None), "omp_pause_resource_all", None)  # from torch's OpenMP; None before version 5


class RealValues:
    """The real processors that compute for the simulated rank whose turn it is.

    Args:
        setting: a number of threads, or "cuda" for the first visible GPU.
    """

    def __init__(self, setting: int | str = 1) -> None:
        is_valid = setting == "cuda" or (isinstance(setting, int) and 1 <= setting <= MAX_THREADS)
        require(is_valid, FIELD, f"must be a number of threads from 1 to {MAX_THREADS}, or cuda", setting)
        self._setting = setting
        self.is_on_gpu = setting == "cuda"
        self.device = torch.device("cuda", 0) if self.is_on_gpu else torch.device("cpu")
        self.num_threads = setting if isinstance(setting, int) else 1
        self.recordings: Recordings = {}

    def check(self, compute: Compute) -> None:
        """Refuse a missing GPU, and a cost model whose virtual times would change with these processors."""
        rule = "must be 1 with hardware/compute=measured, which charges the time of one thread"
        require(self._setting == 1 or not isinstance(compute, Measured), FIELD, rule, self._setting)
        rule = f"must be a number of threads, since torch {torch.__version__} sees no GPU here"
        require(not self.is_on_gpu or torch.cuda.is_available(), FIELD, rule, self._setting)

    def share_heap(self) -> None:
        """Let ranks of a large model reuse each other's freed memory, from now on in this process.

        glibc gives each thread its own heap, in which every rank would fault in pages for its own activations. It fixes
        the number of heaps once a process has more than eight, so call this early.
        """
        if self.num_threads > 1 and (mallopt := getattr(ctypes.CDLL(None), "mallopt", None)):  # only glibc has mallopt
            mallopt(M_ARENA_MAX, 1)  # all threads use one heap,
            mallopt(M_MMAP_THRESHOLD, 32 << 20)  # which serves all blocks below 32 MiB,
            mallopt(M_TRIM_THRESHOLD, 1 << 30)  # and keeps up to 1 GiB of freed memory from the system

    @contextmanager
    def opened(self) -> Iterator[None]:
        """Prepare the GPU, if there is one, for a whole run."""
        if not self.is_on_gpu:
            yield
            return
        torch.cuda.init()  # the ranks' random streams include the GPU's generator only from now on
        release_replicas()
        with replace_composites(), keep_default_stream(is_rank), deterministic_cudnn():
            yield

    @contextmanager
    def used(self) -> Iterator[None]:
        """Run a rank's operators on the chosen threads or GPU in this block."""
        torch.set_num_threads(self.num_threads)
        with reading_at_once():
            yield


def release_replicas() -> None:
    """Free the GPU's memory that earlier simulations still hold in cycles of references."""
    gc.unfreeze()  # in a process that had frozen objects before, `old_objects_at_rest` leaves a simulation frozen
    gc.collect()


def release_threads() -> None:
    """End the OpenMP threads of the calling thread; its next operator starts new ones.

    Every rank's thread has its own OpenMP threads. Once these outnumber the cores, libgomp lets them sleep between two
    operators, and waking them made a transformer's step a third slower.
    """
    if _pause_openmp is not None:
        _pause_openmp(OMP_PAUSE_SOFT)
