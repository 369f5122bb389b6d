"""Counts the memory of one simulated device: its tensors, in the order in which the host creates and frees them.

This matches torch's caching allocator, which reuses memory as soon as the host has freed it, because streams execute in
the same order. Not counted are CUDA itself, its libraries, NCCL, and fragmentation.
"""

import weakref
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

import torch

from harness.environment.patching import patch
from harness.environment.torch_private import FakeTensor

BLOCK_BYTES = 512  # the unit to which allocations are rounded up (kMinBlockSize in CUDACachingAllocator.cpp)


class DeviceMemory:
    """Counts the bytes of storages from when they are first seen until they are freed.

    Attributes:
        now_bytes: the bytes of all live storages.
        peak_bytes: the maximum since `begin`.
        begun_bytes: the bytes at the first `begin`.
        kept_bytes: the bytes at the last `step`: parameters, the optimizer's state and other persistent tensors.
    """

    def __init__(self) -> None:
        self.now_bytes = self.peak_bytes = self.kept_bytes = self.begun_bytes = 0
        self._sizes: dict[int, int] = {}  # the rounded bytes of each live storage, by its address
        self._watched: dict[int, weakref.ref] = {}  # weak references, whose callbacks report that a storage is freed

    def begin(self) -> None:
        """Start a new measurement of the peak."""
        self.peak_bytes = self.kept_bytes = self.now_bytes
        self.begun_bytes = self.begun_bytes or self.now_bytes

    def step(self) -> None:
        """Begin a step: tensors that are alive now count as persistent memory."""
        self.kept_bytes = self.now_bytes

    def seen(self, made: Any) -> None:
        """Count the output tensors of an operator. Real tensors and "meta" tensors are the host's, and do not count."""
        if isinstance(made, FakeTensor):
            if made.fake_device.type != "meta":
                self._watch(made.untyped_storage())
        elif isinstance(made, torch.UntypedStorage):  # the result of a fused kernel
            if made.device.type == "meta":  # the storage of every fake tensor is on "meta"
                self._watch(made)
        elif isinstance(made, list | tuple):
            for part in made:
                self.seen(part)

    def resized(self, storage: torch.UntypedStorage) -> None:
        """Count the new size of a storage."""
        key = storage._cdata
        if key in self._sizes:
            self._change(key, storage.nbytes())

    def _watch(self, storage: torch.UntypedStorage) -> None:
        key = storage._cdata
        if key not in self._watched:
            self._sizes[key] = 0
            self._watched[key] = weakref.ref(storage, lambda _: self._gone(key))
            self._change(key, storage.nbytes())

    def _gone(self, key: int) -> None:
        self._change(key, 0)
        del self._sizes[key], self._watched[key]

    def _change(self, key: int, nbytes: int) -> None:
        rounded = (nbytes + BLOCK_BYTES - 1) // BLOCK_BYTES * BLOCK_BYTES
        self.now_bytes += rounded - self._sizes[key]
        self._sizes[key] = rounded
        self.peak_bytes = max(self.peak_bytes, self.now_bytes)


@contextmanager
def resizes_seen(memory_of_thread: Callable[[], DeviceMemory | None]) -> Iterator[None]:
    """Count the storages that are resized in this block, since resizing dispatches no operator."""
    resize = torch.UntypedStorage.resize_

    def resized(storage: torch.UntypedStorage, size: int) -> None:
        resize(storage, size)
        memory = memory_of_thread()
        if memory is not None:
            memory.resized(storage)

    with patch(torch.UntypedStorage, "resize_", resized):
        yield
