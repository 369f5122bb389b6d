"""Sends an object with large tensors to many processes at once.

The object is pickled once. The bytes of its tensors and arrays go out of band (PEP 574) into one `Segment`, which every
receiver maps copy-on-write: P workers share one copy of the data, and none can change the data for the others.
"""

import io
import pickle
from typing import Any

import numpy as np
import torch

from hardware.real.cores.segment import Segment
from harness.state.seeded_imports import random_modules, repeat_imports


class Parcel:
    """One object, packed for any number of worker processes. `content` is anything that can be pickled."""

    def __init__(self, content: object) -> None:
        self._data = Segment()
        self._spans: list[tuple[int, int]] = []  # the offset and the length of each buffer in `_data`
        stream = io.BytesIO()
        _OutOfBandPickler(stream, protocol=5, buffer_callback=self._put).dump(content)
        self._pickle = stream.getvalue()
        self._random_modules = list(random_modules)  # the modules that drew random numbers when they were imported

    def open(self) -> Any:
        """Unpack the object, in any process."""
        repeat_imports(self._random_modules)  # unpickling would import them without a seed
        if not self._spans:
            return pickle.loads(self._pickle)
        view = memoryview(self._data.map(shared=False))
        return pickle.loads(self._pickle, buffers=[view[offset : offset + length] for offset, length in self._spans])

    def close(self) -> None:
        """Release the data; objects that were unpacked stay valid."""
        self._data.close()

    def _put(self, buffer: pickle.PickleBuffer) -> bool:
        """Move a buffer into the segment. Return whether it stays in the pickle instead, as pickle expects."""
        raw = buffer.raw()
        if raw.nbytes == 0:
            return True  # an empty buffer cannot be mapped: it stays in the pickle
        self._spans.append((self._data.append(raw), raw.nbytes))
        return False


class _OutOfBandPickler(pickle.Pickler):
    """Pickles plain CPU tensors as arrays of bytes, which go out of band."""

    def reducer_override(self, content: object) -> Any:
        if type(content) is not torch.Tensor or content.device.type != "cpu" or content.layout != torch.strided:
            return NotImplemented
        if content.requires_grad or content.numel() == 0 or content.is_conj() or content.is_neg():
            return NotImplemented
        raw = content.contiguous().view(-1).view(torch.uint8).numpy()
        return _rebuild, (raw, content.dtype, tuple(content.shape))


def _rebuild(raw: np.ndarray, dtype: torch.dtype, shape: tuple[int, ...]) -> torch.Tensor:
    return torch.from_numpy(raw).view(dtype).view(shape)
