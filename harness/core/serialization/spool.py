"""Keeps snapshots until they are evaluated, and serialises them to send them between processes.

Once the waiting snapshots of a process fill their share of the memory, a large tensor is written to a file, which is
mapped and then unlinked. It takes no memory that the operating system cannot reclaim, and its disk space is freed with
the tensor, however the process ends.
"""

import ctypes
import gc
import mmap
import os
import tempfile
import threading
import weakref
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import torch

from harness.core.contract.observation import Observation
from harness.core.serialization.codec import Decoder, bytes_of, encode
from harness.environment.limits import free_bytes
from harness.errors import UserError, unwritable

PREFIX = ".snapshot-"
INLINE_BYTES = 1 << 19  # smaller tensors are sent inside the message
MAPPED_BYTES = 1 << 20  # smaller tensors stay in memory, since a process may have only some 65,000 mappings
# Waiting snapshots stay in memory up to this size, and up to this fraction of the free memory.
HELD_BYTES = 1 << 30
HELD_FRAC = 1 / 8
# A snapshot of at least this size gets only a third of that room, since its run needs memory for copies of the model.
BULKY_BYTES = 1 << 25

_SNAPSHOTS = Decoder(Observation)
_mapped: weakref.WeakSet[torch.UntypedStorage] = weakref.WeakSet()  # the tensors that are mapped from files
_held: weakref.WeakSet[torch.UntypedStorage] = weakref.WeakSet()  # the large tensors of snapshots that stay in memory
_holding = threading.Lock()  # guards `_held`


@dataclass(frozen=True)
class TensorFile:
    """A file with the bytes of a tensor. It can be opened only once."""

    path: str
    shape: tuple[int, ...]
    dtype: torch.dtype

    @classmethod
    def write(cls, chunks: Iterable[Any], shape: Sequence[int], dtype: torch.dtype, folder: Path | None) -> TensorFile:
        """Write chunks of bytes to a new file in a folder, or in the system's temporary one.

        Raises:
            UserError: if the file cannot be written.
        """
        path = None
        try:
            descriptor, path = tempfile.mkstemp(prefix=PREFIX, dir=folder)
            with os.fdopen(descriptor, "wb") as file:
                file.writelines(chunks)
        except BaseException as error:
            if path is not None:
                os.unlink(path)
            if isinstance(error, OSError):
                raise UserError(unwritable(f"a snapshot in {folder or tempfile.gettempdir()}", error)) from error
            raise
        return cls(path, tuple(shape), dtype)

    @classmethod
    def of(cls, tensor: torch.Tensor, folder: Path | None) -> TensorFile:
        """Write a CPU tensor to a new file; see `write`."""
        return cls.write([bytes_of(tensor)], tensor.shape, tensor.dtype, folder)

    def open(self) -> torch.Tensor:
        """Return the tensor, and unlink the file."""
        size = os.stat(self.path).st_size
        if size < MAPPED_BYTES:  # Python reads it: after a copy, torch's threads would busy-wait on the workers' cores
            raw = torch.empty(size, dtype=torch.uint8)
            with open(self.path, "rb") as file:
                file.readinto(raw.numpy().data)
        else:
            raw = torch.from_file(self.path, shared=False, size=size, dtype=torch.uint8)
            _mapped.add(raw.untyped_storage())
        os.unlink(self.path)
        return raw.view(self.dtype).view(self.shape)


def release_pages(tensor: torch.Tensor) -> None:
    """Release the memory pages of a contiguous slice of a spooled tensor. The next access reads them from disk."""
    if tensor.untyped_storage() in _mapped:
        start = tensor.data_ptr() // mmap.PAGESIZE * mmap.PAGESIZE
        length = tensor.data_ptr() + tensor.nbytes - start
        ctypes.CDLL(None).madvise(ctypes.c_void_p(start), ctypes.c_size_t(length), mmap.MADV_DONTNEED)


def spooled(observation: Observation, folder: Path | None) -> Observation:
    """Return a copy of a snapshot whose large tensors are "spooled": written to disk, and mapped from there."""

    def move_to_disk(tensor: torch.Tensor) -> torch.Tensor:
        return TensorFile.of(tensor, folder).open() if _is_dense_and_large(tensor, MAPPED_BYTES) else tensor

    buffers = {}
    for seed, by_name in observation.buffers.items():
        buffers[seed] = {name: move_to_disk(buffer) for name, buffer in by_name.items()}
    return replace(observation, parameters=move_to_disk(observation.parameters), buffers=buffers)


def hold_or_spool(observation: Observation, folder: Path | None) -> Observation:
    """Return a snapshot as it is if there is room for it in memory, or else with its large tensors on disk."""
    tensors = [observation.parameters]
    for buffers in observation.buffers.values():
        tensors += buffers.values()
    large = [tensor.untyped_storage() for tensor in tensors if _is_dense_and_large(tensor, MAPPED_BYTES)]
    if not large:
        return observation
    room_bytes = min(HELD_BYTES, HELD_FRAC * free_bytes())
    if observation.parameters.nbytes >= BULKY_BYTES:
        room_bytes /= 3
    with _holding:
        if sum(storage.nbytes() for storage in {*_held, *large}) <= room_bytes:
            _held.update(large)
            return observation
    return spooled(observation, folder)


def free_earlier_runs() -> None:
    """Collect garbage if bulky snapshots remain, since reference cycles may keep those of ended runs alive."""
    with _holding:
        has_bulky = any(storage.nbytes() >= BULKY_BYTES for storage in {*_held, *_mapped})
    if has_bulky:
        gc.collect()


class SnapshotPacker:
    """Packs the snapshots of one rank. The indices of its shard, `Observation.part`, are sent only when they change."""

    def __init__(self) -> None:
        self._part: torch.Tensor | None = None

    def pack(self, observation: Observation) -> tuple[bytes, list[torch.Tensor]]:
        """Return the bytes of a snapshot without its large tensors, and those tensors separately."""
        has_same_part = observation.part is self._part
        self._part = observation.part
        large: list[torch.Tensor] = []

        def aside(tensor: torch.Tensor) -> int | None:
            if tensor.nbytes < INLINE_BYTES:
                return None
            large.append(tensor)
            return len(large) - 1

        to_send = replace(observation, part=None) if has_same_part else observation
        return encode((to_send, has_same_part), aside), large


class Unpacker:
    """Unpacks the snapshots of one `SnapshotPacker`, in their order."""

    def __init__(self) -> None:
        self._part: torch.Tensor | None = None

    def unpack(self, packed: bytes, files: Sequence[TensorFile]) -> Observation:
        """Return a snapshot, given the files of its large tensors."""
        observation, has_same_part = _SNAPSHOTS.decode(packed, lambda number: files[number].open())
        self._part = self._part if has_same_part else observation.part
        return replace(observation, part=self._part)


def _is_dense_and_large(tensor: torch.Tensor, min_bytes: int) -> bool:
    return tensor.layout == torch.strided and not tensor.is_quantized and tensor.nbytes >= min_bytes
