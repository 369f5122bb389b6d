"""Implements the memory functions of `torch.cuda`. Fragmentation is not simulated: each allocation is a segment.

Tensors count in blocks of 512 bytes, and CUDA's context and libraries take nothing. Reserved memory is the most that
was allocated since `empty_cache`. Ranks that use the same GPU share its memory.
"""

import ctypes
import re
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from enum import IntEnum
from typing import Any

import torch

from hardware.launcher.simulated.cuda.driver import Driver, Pool, Stat, Usage
from hardware.launcher.simulated.cuda.refusals import refused
from hardware.simulated.costs.counts.operands import tensors
from harness.errors import UserError

_POOLS = ("all", "small_pool", "large_pool")
_SMALL_BYTES = 2**20  # the largest allocation of the small pool
_HOST_OUT_OF_MEMORY = re.compile(r"can't allocate memory: you tried to allocate (\d+) bytes")  # torch's CPU allocator
_POOL_FIELDS = [name for name, *_ in Pool._fields_]
_COUNTED_AS = {  # a statistic of torch.cuda.memory_stats -> the field of `Pool` that it reports
    **{name: name for name in _POOL_FIELDS},
    **{"active": "allocation", "segment": "allocation", "active_bytes": "allocated_bytes"},
    "reserved_bytes": "allocated_bytes",  # `_build_memory_stats` corrects the pool `all`, which includes cached memory
}
_ACCELERATOR = {  # functions of torch.accelerator -> those of torch.cuda
    **{name: name for name in ("empty_cache", "memory_stats", "memory_allocated", "max_memory_allocated")},
    **{name: name for name in ("memory_reserved", "max_memory_reserved", "reset_peak_memory_stats")},
    **{"reset_accumulated_memory_stats": "reset_accumulated_memory_stats", "get_memory_info": "mem_get_info"},
}


class Runtime:
    """A stand-in for CUDA's runtime library, which `torch.cuda.cudart` returns."""

    cudaError = IntEnum("cudaError", {"success": 0})

    def __init__(self, driver: Driver) -> None:
        self._driver = driver

    def cudaMemGetInfo(self, device: int) -> tuple[int, int]:
        """Return the bytes that no process has reserved, and all bytes."""
        return self._driver.memory_bytes - _get_usage(self._driver, device).taken_bytes[0], self._driver.memory_bytes

    def cudaProfilerStart(self) -> int:
        """Do nothing, as on a real GPU without Nsight."""
        return self.cudaError.success

    cudaProfilerStop = cudaProfilerStart

    def __getattr__(self, name: str) -> Any:
        refused(f"{name} of CUDA's runtime", "use the functions of torch.cuda, and pin_memory()")()


class FusedMemory:
    """Models `torch.compile`, whose fused kernels keep intermediate results out of the GPU's memory."""

    def __init__(self, native: ctypes.CDLL) -> None:
        self._native = native
        self._is_deferring = False

    @contextmanager
    def deferring(self) -> Iterator[None]:
        """Run a block whose allocations are not counted until they are passed to `store`."""
        before, self._is_deferring = self._is_deferring, True
        self._native.twinclock_fuse(1)  # raises the depth of fused blocks, in which allocations are not counted
        try:
            yield
        except RuntimeError as error:
            # The GPU might never store this result, so the error must blame this machine's memory, and not the GPU's.
            if match := _HOST_OUT_OF_MEMORY.search(str(error)):
                raise _make_host_memory_error(int(match[1])) from None
            raise
        finally:
            self._native.twinclock_fuse(-1)
            self._is_deferring = before

    def store(self, made: Any) -> None:
        """Count a storage that a fused kernel writes, or the output of an operator that was not fused after all.

        Raises:
            torch.OutOfMemoryError: if the GPU has no room for it.
        """
        if type(made) is torch.UntypedStorage:
            if failure := self._native.twinclock_store(made._cdata):
                raise torch.OutOfMemoryError(failure.decode())
        elif self._is_deferring:
            for tensor in tensors((made,)).values():
                self.store(tensor.untyped_storage())


def shortage(native: ctypes.CDLL, words: str) -> Exception | None:
    """Return the error to raise if the message `words` says that this machine cannot allocate a tensor, or else None.

    If the simulated GPU has no room either, that is `torch.OutOfMemoryError`, which a script may catch to go on with a
    smaller batch. Otherwise a real GPU would have succeeded, and it is a `UserError`.
    """
    if not (match := _HOST_OUT_OF_MEMORY.search(words)):
        return None
    size_bytes = int(match[1])
    device = native.twinclock_device()
    usage = Usage.from_address(native.twinclock_usage(device))
    cached_bytes = usage.reserved_bytes.current - usage.all.allocated_bytes.current
    free_bytes = torch.cuda.mem_get_info(device)[0] + cached_bytes
    if size_bytes <= min(free_bytes, usage.limit_bytes - usage.all.allocated_bytes.current):
        return _make_host_memory_error(size_bytes)
    return torch.OutOfMemoryError(native.twinclock_out_of_memory(size_bytes, device).decode())


def _make_host_memory_error(size_bytes: int) -> UserError:
    return UserError(
        f"this machine cannot allocate {size_bytes / 2**30:.3g} GiB for the values of a tensor on a simulated GPU: "
        "predict the script with --fake, where large tensors take none of its memory"
    )


def memory(driver: Driver, synchronize: Callable[[], None]) -> dict[str, Any]:
    """Return the functions about memory, by their path in torch.

    Args:
        synchronize: lets the host wait for the GPU, as CUDA does when it frees memory.
    """

    def empty_cache() -> None:
        if any(usage.reserved_bytes.current > usage.all.allocated_bytes.current for usage in driver.used()):
            synchronize()
        for device in range(len(driver.visible())):
            driver.native.twinclock_empty_cache(device)

    def reset_peaks(device: int) -> None:
        for stat in _list_stats(_get_usage(driver, device)):
            stat.peak = stat.current

    def reset_totals(device: int) -> None:
        usage = _get_usage(driver, device)
        usage.num_ooms = 0
        for stat in _list_stats(usage):
            stat.allocated = stat.freed = 0

    def limit(fraction: float, device: int) -> None:
        _get_usage(driver, device).limit_bytes = min(int(fraction * driver.memory_bytes), driver.memory_bytes)

    refuse_uncached = refused("allocating without the caching allocator", instead="leave it enabled")
    shared_functions = {name: getattr(torch.cuda, cuda_name) for name, cuda_name in _ACCELERATOR.items()}
    shared_functions["empty_host_cache"] = lambda: None  # pinned memory is not cached
    accelerator: dict[str, Any] = {}
    for name, function in shared_functions.items():
        accelerator[f"accelerator.{name}"] = accelerator[f"accelerator.memory.{name}"] = function
    return {
        "_C._cuda_memoryStats": lambda device: _build_memory_stats(_get_usage(driver, device)),
        "_C._cuda_resetPeakMemoryStats": reset_peaks,
        "_C._cuda_resetAccumulatedMemoryStats": reset_totals,
        "_C._cuda_emptyCache": empty_cache,
        "_C._cuda_setMemoryFraction": limit,
        "_C._cuda_getMemoryFraction": lambda device: _get_usage(driver, device).limit_bytes / driver.memory_bytes,
        "_C._cuda_memorySnapshot": lambda pool: {"segments": _list_segments(driver), "device_traces": []},
        "_C._cuda_getAllocatorBackend": lambda: "native",
        "_C._cuda_cudaCachingAllocator_is_enabled": lambda: True,
        "_C._cuda_cudaCachingAllocator_enable": lambda value: value or refuse_uncached(),
        "_C._cuda_ipc_collect": lambda: None,
        "cuda._cudart": Runtime(driver),
        "cuda.device_memory_used": lambda device=None: driver.memory_bytes - torch.cuda.mem_get_info(device)[0],
        **accelerator,
    }


def _get_usage(driver: Driver, device: int) -> Usage:
    torch.cuda.init()
    if not 0 <= device < len(driver.visible()):
        raise RuntimeError(f"Invalid device argument {device}: this rank sees {len(driver.visible())} GPUs")
    return driver.usage(device)


def _list_stats(usage: Usage) -> list[Stat]:
    stats = [usage.reserved_bytes]
    for pool in _POOLS:
        stats += [getattr(getattr(usage, pool), field) for field in _POOL_FIELDS]
    return stats


def _build_memory_stats(usage: Usage) -> dict[str, Any]:
    """Return the nested dict behind `torch.cuda.memory_stats`. Statistics that are not simulated are 0."""

    def describe(stat: Stat) -> dict[str, int]:
        return {"current": stat.current, "peak": stat.peak, "allocated": stat.allocated, "freed": stat.freed}

    stats: dict[str, Any] = {}
    for kind, counted in _COUNTED_AS.items():
        stats[kind] = {pool: describe(getattr(getattr(usage, pool), counted)) for pool in _POOLS}
    stats["reserved_bytes"]["all"] = describe(usage.reserved_bytes)
    for kind in ("inactive_split", "inactive_split_bytes"):
        stats[kind] = {pool: describe(Stat()) for pool in _POOLS}
    stats |= {kind: describe(Stat()) for kind in ("oversize_allocations", "oversize_segments")}
    stats |= dict.fromkeys(("num_alloc_retries", "num_sync_all_streams", "num_device_alloc", "num_device_free"), 0)
    return stats | {"num_ooms": usage.num_ooms, "max_split_size": -1}


def _list_segments(driver: Driver) -> list[dict[str, Any]]:
    """Return a segment with one block for each allocation, in the format of `torch.cuda.memory_snapshot`."""
    count = sum(usage.all.allocation.current for usage in driver.used())
    rows = (ctypes.c_int64 * 4 * count)()  # the C++ library fills in a row of four numbers for each allocation
    num_written = driver.native.twinclock_pieces(rows, count) if count else 0
    segments = []
    for device, address, size, requested in sorted(map(tuple, rows[:num_written])):
        common = {"address": address, "requested_size": requested, "frames": []}
        sizes = dict.fromkeys(("total_size", "allocated_size", "active_size"), size)
        kind = {"segment_type": "small" if size <= _SMALL_BYTES else "large", "segment_pool_id": (0, 0)}
        blocks = [common | {"size": size, "state": "active_allocated"}]
        details = {"device": device, "stream": 0, "is_expandable": False, "blocks": blocks}
        segments.append(common | sizes | kind | details)
    return segments
