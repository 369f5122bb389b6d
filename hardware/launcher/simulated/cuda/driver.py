"""The GPUs of a host as one process sees them, which is what NVIDIA's driver decides on a real one."""

import ctypes
import json
import mmap
import os
from itertools import takewhile
from typing import IO
from uuid import UUID

from hardware.launcher.simulated.cuda.library import library
from hardware.simulated.costs.gpu.properties import Gpu

VISIBLE = "CUDA_VISIBLE_DEVICES"
CUDA_VERSION, NCCL_VERSION = "13.0", (2, 28, 0)  # what scripts read, unless torch is a CUDA build, which has its own
_MOST_GPUS = 128  # in a host; kMaxDevices of native/memory.h
_COUNTER_BYTES = 8  # each GPU has an int64 that counts the bytes which all processes have reserved


class Stat(ctypes.Structure):
    """One entry of `torch.cuda.memory_stats`; this and the next two classes are those of native/memory.h."""

    _fields_ = tuple((name, ctypes.c_int64) for name in ("current", "peak", "allocated", "freed"))


class Pool(ctypes.Structure):
    """The statistics of all allocations, or of the small or the large ones."""

    _fields_ = tuple((name, Stat) for name in ("allocation", "allocated_bytes", "requested_bytes"))


class Usage(ctypes.Structure):
    """The memory that this process has allocated and reserved on one GPU."""

    _fields_ = (
        *((name, Pool) for name in ("all", "small_pool", "large_pool")),
        ("reserved_bytes", Stat),
        *((name, ctypes.c_int64) for name in ("limit_bytes", "most_bytes", "num_ooms")),  # most_bytes: peak allocated
        ("taken_bytes", ctypes.POINTER(ctypes.c_int64)),  # reserved by all processes that use the GPU
    )


def make_counters(file: IO[bytes], num_hosts: int) -> None:
    """Prepare a file in which processes forked from now on count the memory that they have reserved on each GPU."""
    file.truncate(num_hosts * _MOST_GPUS * _COUNTER_BYTES)


class Driver:
    """The GPUs of one process. It reads CUDA_VISIBLE_DEVICES until it is started, and then never again.

    Args:
        memory_bytes: the memory of each GPU.
        num_gpus: the GPUs of the host.
        host: the number of the host.
        counters: the file of `make_counters`; None if the process shares its GPUs with no other.

    Attributes:
        native: the C++ library that simulates the GPU (`native/`), once it is loaded.
    """

    native: ctypes.CDLL

    def __init__(
        self, gpu: Gpu, memory_bytes: int, num_gpus: int, host: int = 0, counters: IO[bytes] | None = None
    ) -> None:
        self.gpu = gpu
        self.memory_bytes = memory_bytes
        self.num_gpus = min(num_gpus, _MOST_GPUS - 1)
        self._host = host
        self._counters = mmap.mmap(counters.fileno(), 0) if counters else None
        self._counters_path = counters and f"/proc/{os.getpid()}/fd/{counters.fileno()}"
        self._visible: list[int] | None = None

    @property
    def is_loaded(self) -> bool:
        """Whether torch has the simulated GPU."""
        return hasattr(self, "native")

    @property
    def capability(self) -> tuple[int, int]:
        """The major and the minor compute capability."""
        return divmod(round(10 * self.gpu.capability), 10)

    def load(self) -> None:
        """Give torch the simulated GPU.

        Raises:
            NoGpus: if it cannot be simulated here.
        """
        self.native = library()
        self.native.twinclock_show(self.num_gpus, self.memory_bytes)
        ctypes.c_int.in_dll(self.native, "twinclock_capability").value = round(10 * self.gpu.capability)

    def flag(self, name: str) -> ctypes.c_bool:
        """Return a flag of the C++ library: "is_used" or "is_forked"."""
        return ctypes.c_bool.in_dll(self.native, f"twinclock_{name}")

    def start(self) -> None:
        """Fix which GPUs the process sees, and connect each to the counter of memory that the processes share."""
        if self._visible is None:
            self._visible = self.visible()
            self.native.twinclock_show(len(self._visible), self.memory_bytes)
            if self._counters is None:
                return
            for device, gpu in enumerate(self._visible):
                offset = (self._host * _MOST_GPUS + gpu) * _COUNTER_BYTES
                self.usage(device).taken_bytes = ctypes.pointer(ctypes.c_int64.from_buffer(self._counters, offset))

    def visible(self) -> list[int]:
        """Return the host's number of each GPU that the process sees, by the rules of CUDA's documentation."""
        if self._visible is not None:
            return self._visible
        if VISIBLE not in os.environ:
            return list(range(self.num_gpus))
        listed = [self._parse_gpu(word.strip()) for word in os.environ[VISIBLE].split(",")]
        gpus = list(takewhile(lambda gpu: 0 <= gpu < self.num_gpus, listed))  # an invalid entry ends the list
        return gpus if len(set(gpus)) == len(gpus) else []  # a duplicate hides all GPUs

    def uuid(self, gpu: int) -> UUID:
        """Return the identifier of a GPU of the host."""
        return UUID(fields=(self._host * _MOST_GPUS + gpu, 0, 0, 0, 0, 0))

    def description(self, cuda: str) -> str:
        """Return what `nvidia-smi` needs to know of the host and of the version of CUDA, as JSON."""
        gpu = {"name": self.gpu.name, "capability": self.gpu.capability, "memory_bytes": self.memory_bytes}
        counters = {"counters": self._counters_path, "offset": self._host * _MOST_GPUS * _COUNTER_BYTES}
        uuids = [str(self.uuid(number)) for number in range(self.num_gpus)]
        return json.dumps(gpu | counters | {"uuids": uuids, "cuda": cuda})

    def usage(self, device: int) -> Usage:
        """Return the process's memory statistics on a visible GPU."""
        return Usage.from_address(self.native.twinclock_usage(device))

    def used(self) -> list[Usage]:
        """Return the usage of each GPU on which the process has had tensors."""
        usages = map(self.usage, range(len(self._visible or ())))
        return [usage for usage in usages if usage.most_bytes]

    def _parse_gpu(self, word: str) -> int:
        """Return the GPU that a number or the beginning of a UUID names; -1 if it names none, or several."""
        if word.isdecimal():
            return int(word)
        gpus = [gpu for gpu in range(self.num_gpus) if word and f"GPU-{self.uuid(gpu)}".startswith(word)]
        return gpus[0] if len(gpus) == 1 else -1
