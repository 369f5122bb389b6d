"""Keeps hashes of some samples that a reader of a stream gets, so that readers can be compared after a run.

Hashing every sample would slow the run down. So a reader hashes about one in 32, and fewer in a long run. The last
samples are in memory anyway, and are all hashed once the clock has stopped.
"""

import random
import zlib
from collections import Counter, deque
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

import numpy as np
import torch

from harness.environment.torch_private import _disable_current_modes
from harness.problems.streams.overlap import Hashes
from harness.problems.streams.samples import Fingerprint

_FIRST_STRIDE = 32
_MOST_HASHES = 4096  # at this number, every other hash is dropped, and the stride doubles
_DROPPED_BITS = 12  # the last bits of a float32, which a hash ignores


class Sketch:
    """The hashes of one reader's samples, in bounded memory.

    Args:
        reader: a name, shared by readers that must get the same samples. It seeds the choice of the hashed positions.
        kept: the number of last samples that are all hashed at the end.
    """

    def __init__(self, reader: str, kept: int = 0) -> None:
        self.reader = reader
        self._random = random.Random(reader)
        self._last = deque[Any](maxlen=kept)
        self._hashes: dict[int, int] = {}  # by position
        self._stride = _FIRST_STRIDE  # the mean distance between hashed positions
        self._count = 0  # the number of samples so far
        self._next = self._random.randrange(self._stride)  # the next position to hash

    def add(self, samples: Sequence[Any]) -> None:
        """Note the reader's next samples."""
        first = self._count
        self._count += len(samples)
        self._last.extend(samples)
        while self._next < self._count:
            self._hashes[self._next] = hash_samples([samples[self._next - first]])[0]
            if len(self._hashes) == _MOST_HASHES:
                self._hashes = dict(list(self._hashes.items())[::2])
                self._stride *= 2
            self._next += self._random.randrange(1, 2 * self._stride)

    def finish(self) -> Hashes:
        """Hash the last samples, and return all hashes, each with the number of samples that it stands for."""
        hashes = {position: (sample_hash, self._stride) for position, sample_hash in self._hashes.items()}
        for position, sample_hash in enumerate(hash_samples(self._last), self._count - len(self._last)):
            hashes[position] = sample_hash, 1
        return hashes


def hash_samples(samples: Iterable[Any]) -> list[int]:
    """Return a hash of each sample. A simulator does not charge for this."""
    hashes = []
    with _disable_current_modes():
        for sample in samples:
            fingerprint = Fingerprint.of(_join_numbers(sample))
            with np.errstate(over="ignore"):
                floats = np.array(fingerprint.floats, np.float32).view(np.uint32) >> _DROPPED_BITS
            hashes.append(int.from_bytes(fingerprint.digest[:7]) ^ zlib.crc32(floats.tobytes()))
    return hashes


def measure_copies(samples: Sequence[Any]) -> float:
    """Return the fraction of some samples that are equal to another one of them."""
    counts = Counter(hash_samples(samples))
    return sum(count for count in counts.values() if count > 1) / len(samples)


def _join_numbers(value: Any) -> Any:
    """Turn a sample's lists of numbers into arrays, and its sparse tensors into their entries, to hash them quickly."""
    if isinstance(value, torch.Tensor) and value.layout is not torch.strided:
        entries = value.detach().to_sparse_coo().coalesce()
        return [entries.indices(), entries.values()]
    if isinstance(value, Mapping):
        return list(map(_join_numbers, value.values()))
    if not isinstance(value, list | tuple):
        return value
    if set(map(type, value)) in ({int}, {float}):
        return np.array(value)
    return list(map(_join_numbers, value))
