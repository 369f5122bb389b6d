"""Copies, compares and sizes samples, which may be any nesting of tensors, arrays, numbers and text."""

import copy
import hashlib
from collections.abc import Iterator, Mapping, MutableMapping
from dataclasses import dataclass
from numbers import Number
from typing import Any

import numpy as np
import torch

from harness.state.batch_objects import find_tensors

_KEPT = 16  # the number of values that a fingerprint keeps of each array
_ROUNDING = 1e-4  # relative difference of float32 values that another processor or number of threads may cause


@dataclass(frozen=True)
class Fingerprint:
    """A summary of a sample that distinguishes it from other samples.

    Args:
        digest: a hash of the sample's shapes, integers and text.
        floats: some of the sample's floating-point values, whose last bits may differ between processes.
        num_bytes: the approximate memory of the sample.

    >>> first = Fingerprint.of(([1, 2], 0.5))
    >>> [first.matches(Fingerprint.of(each)) for each in [([1, 2], 0.5000001), ([1, 2], 0.6), ([2, 1], 0.5)]]
    [True, False, False]
    """

    digest: bytes
    floats: list[float]
    num_bytes: int

    @classmethod
    def of(cls, sample: Any) -> Fingerprint:
        """Return the fingerprint of a sample."""
        digest = hashlib.sha256()
        floats = []
        num_bytes = 0
        for values in _list_arrays(sample):
            digest.update(f"{values.dtype}{values.shape}".encode())
            if values.dtype.kind == "f":
                floats += values.reshape(-1)[:: max(1, values.size // _KEPT)].tolist()
            else:
                digest.update(values.tobytes())
            num_bytes += values.nbytes
        return cls(digest.digest(), floats, num_bytes)

    def matches(self, other: Fingerprint) -> bool:
        """Return whether two samples are equal but for rounding."""
        is_alike = self.digest == other.digest
        return is_alike and np.allclose(self.floats, other.floats, rtol=_ROUNDING, atol=_ROUNDING / 100, equal_nan=True)


def copied(sample: Any) -> Any:
    """Return a copy that may be changed in place. `copy.deepcopy` would copy the whole storage behind a view."""
    if isinstance(sample, torch.Tensor):
        return sample.clone()
    if type(sample) in (list, tuple):
        return type(sample)(part if type(part) in (int, float) else copied(part) for part in sample)
    duplicate = copy.copy(sample)
    if isinstance(duplicate, MutableMapping):
        duplicate.update({key: copied(value) for key, value in sample.items()})
    return duplicate


def _list_arrays(value: Any) -> Iterator[np.ndarray]:
    if isinstance(value, torch.Tensor):
        dense = value.detach().to_dense()
        yield (dense.float() if dense.dtype == torch.bfloat16 else dense).numpy(force=True)  # NumPy has no bfloat16
    elif isinstance(value, Mapping | list | tuple):
        for part in value.values() if isinstance(value, Mapping) else value:
            yield from _list_arrays(part)
    elif isinstance(value, Number | str | bytes) or hasattr(value, "__array_interface__"):  # as PIL images have
        array = np.asarray(value)
        yield array if array.dtype.kind != "O" else np.zeros(array.shape, bool)  # of objects, only the shape counts
    else:  # an object, such as a graph
        yield from _list_arrays(find_tensors(value))
