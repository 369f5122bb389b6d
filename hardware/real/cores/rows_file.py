"""The memory through which a loader process hands rows to its worker.

It is one sparse file without a name, with a slot for each open request. Slots are used again, so that their pages are
allocated once, and the size of /dev/shm does not limit them. A slot holds the bytes of the tensors and a pickle.
"""

import io
import os
import pickle
import struct
from typing import Any

import numpy as np
import torch

from hardware.memory_file import memory_file

SLOT_BYTES = 2**40  # the distance between two slots; only the pages that are written take memory
_HEADER = struct.Struct("qq")  # the offset and the length of the pickle


class RowsFile:
    """A file that a forked process writes, and its parent reads."""

    def __init__(self) -> None:
        self._descriptor = memory_file("twinclock rows")

    def write(self, slot: int, content: Any) -> None:
        """Replace the content of a slot."""
        stream = io.BytesIO()
        packer = _StridedPickler(stream, self._descriptor, slot * SLOT_BYTES + _HEADER.size)
        packer.dump(content)
        _write(self._descriptor, stream.getbuffer(), packer.offset)
        os.pwrite(self._descriptor, _HEADER.pack(packer.offset, stream.tell()), slot * SLOT_BYTES)

    def read(self, slot: int, pinned: bool) -> Any:
        """Return a copy of the content of a slot, with its tensors in pinned memory if `pinned` is set."""
        offset, length = _HEADER.unpack(os.pread(self._descriptor, _HEADER.size, slot * SLOT_BYTES))
        return _Unpacker(os.pread(self._descriptor, length, offset), self._descriptor, pinned).load()

    def close(self) -> None:
        """Release the file's memory; call this once the loader process has ended."""
        os.close(self._descriptor)


class _StridedPickler(pickle.Pickler):
    """Writes the bytes of tensors outside of the pickle. It keeps strides, since torch chooses kernels by them."""

    def __init__(self, stream: io.BytesIO, descriptor: int, offset: int) -> None:
        super().__init__(stream, protocol=5)
        self._descriptor = descriptor
        self.offset = offset

    def persistent_id(self, value: Any) -> Any:
        """Write a dense tensor to the file, and return its description for the pickle; None for other values."""
        is_dense = isinstance(value, torch.Tensor) and value.layout == torch.strided and not value.is_nested
        if not is_dense or not value.numel():
            return None
        tensor = value.detach().as_subclass(torch.Tensor).resolve_conj().resolve_neg()
        if _measure_span(tensor) > 4 * tensor.numel():  # a sparse view, such as a few columns of a large table
            tensor = tensor.contiguous()
        span = _measure_span(tensor)
        offset = self.offset
        _write(self._descriptor, _view_bytes(tensor.as_strided((span,), (1,))).data, offset)
        self.offset += span * tensor.itemsize
        return offset, span, tensor.dtype, tuple(tensor.shape), tensor.stride()


class _Unpacker(pickle.Unpickler):
    def __init__(self, pickled: bytes, descriptor: int, pinned: bool) -> None:
        super().__init__(io.BytesIO(pickled))
        self._descriptor = descriptor
        self._pinned = pinned

    def persistent_load(self, described: Any) -> torch.Tensor:
        offset, span, dtype, shape, strides = described
        flat = torch.empty(span, dtype=dtype, device="cpu", pin_memory=self._pinned)
        unfilled = _view_bytes(flat)
        while len(unfilled):  # a call moves at most 2 GiB
            num_read = os.preadv(self._descriptor, [unfilled.data], offset)
            unfilled = unfilled[num_read:]
            offset = offset + num_read
        return flat.as_strided(shape, strides)


def _measure_span(tensor: torch.Tensor) -> int:
    """Return the number of storage elements between a tensor's first and last element, inclusive."""
    return 1 + sum((size - 1) * stride for size, stride in zip(tensor.shape, tensor.stride(), strict=True))


def _view_bytes(flat: torch.Tensor) -> np.ndarray:
    return flat.view(torch.uint8).numpy()


def _write(descriptor: int, data: memoryview, offset: int) -> None:
    while len(data):
        num_written = os.pwrite(descriptor, data, offset)
        data = data[num_written:]
        offset = offset + num_written
