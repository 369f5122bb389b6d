"""Skip-gram on a long text, whose samples take 3 bytes each instead of 37. The update is that of `skip_gram.py`.

A sample is two positions in the text: a word and its context word. Its negatives come from a pool of sets of words,
which the samples take in turn. Each set has a spare word, which replaces a negative that is the sample's context word.
"""

import operator
from dataclasses import dataclass, replace
from functools import cached_property
from typing import NamedTuple, override

import numpy as np
import torch
from numba import njit
from numba.extending import overload

from harness.kernels.native import INLINE, borrowed, inlined, prefetch
from harness.kernels.skip_gram import SkipGramKernel, define_skip_gram

GROUP = 64  # the number of consecutive samples whose positions are counted from the same start
# The positions after a group's start that are prefetched. At the default window, their cache lines hold all its words.
_PREFETCHED_WORDS = (0, 14, 28)


@dataclass(frozen=True)
class PackedPairs:
    """Samples `first` .. `stop` - 1 of a text.

    Args:
        words: int32, shape (words,): the text.
        starts: int32, shape (groups,): the first position in `words` that each group of samples uses.
        offsets: integers, shape (samples, 2): the positions of the word and its context word, from their group's start.
        pool: int32, shape (a power of two, negatives + 1): sets of different words, the last of which is the spare.
    """

    words: torch.Tensor
    starts: torch.Tensor
    offsets: torch.Tensor
    pool: torch.Tensor
    vocabulary_size: int
    first: int
    stop: int

    def __len__(self) -> int:
        return self.stop - self.first

    def split(self, count: int) -> tuple[PackedPairs, PackedPairs]:
        """Return the first `count` samples, and the others."""
        return replace(self, stop=self.first + count), replace(self, first=self.first + count)

    def gather(self, samples: torch.Tensor) -> tuple[torch.Tensor, torch.Tensor]:
        """Return the rows of [U; V] that samples touch, and the index of the context word among those of V."""
        samples = samples + self.first
        pairs = self.words[self.starts[samples // GROUP, None] + self.offsets[samples]]  # (batch, 2)
        drawn = self.pool[samples % len(self.pool)]  # (batch, negatives + 1)
        candidates, spare = drawn[:, :-1], drawn[:, -1:]
        negatives = torch.where(candidates == pairs[:, 1:], spare, candidates)  # the spare replaces the context word
        rows = torch.cat([pairs, negatives], dim=1)
        rows[:, 1:] += self.vocabulary_size  # all but the word itself are rows of V
        return rows, rows.new_zeros(len(rows), dtype=torch.uint8)  # the context word always comes first

    def build_kernel(self, width: int, dtype: torch.dtype) -> PackedSkipGramKernel:
        """Return the kernel that trains vectors of this length on the samples."""
        return PackedSkipGramKernel(self, width, dtype)


class PackedSkipGramKernel(SkipGramKernel):
    """Skip-gram on packed samples. Reading `indptr` or `indices` unpacks them, which compiled code never needs."""

    def __init__(self, pairs: PackedPairs, width: int, dtype: torch.dtype) -> None:
        assert pairs.first == 0
        super().__init__(len(pairs), 1 + pairs.pool.shape[1], pairs.vocabulary_size, width, dtype)
        self._pairs = pairs

    @cached_property
    @override
    def indices(self) -> torch.Tensor:
        rows = np.empty((self._num_samples, self.sample_rows), np.int32)
        _unpack(self.native().indices, rows)  # `gather` would use torch's operators, whose time the simulator charges
        return torch.from_numpy(rows.reshape(-1))

    @property
    @override
    def arrays(self) -> dict[str, torch.Tensor]:
        return {f"{self.rows_name}: {name}": getattr(self._pairs, name) for name in ("words", "offsets", "pool")}

    @override
    def native(self) -> _Packed:
        pairs = self._pairs
        views = (part.numpy().reshape(-1) for part in (pairs.words, pairs.starts, pairs.offsets, pairs.pool))
        indices = _Indices(*views, len(pairs.pool) - 1, pairs.vocabulary_size, self.sample_rows)
        number = self._number.numpy()
        return _Packed(_Indptr(self.sample_rows, unused=None), indices, number, self.sample_rows, self.block)


class _Indptr(NamedTuple):
    """Stands for the array `indptr` in compiled code, and computes an element when it is indexed."""

    sample_rows: int
    unused: None  # if all fields had one type, numba would use its own indexing and not `_compile_indexing`


class _Indices(NamedTuple):
    """Stands for the array `indices` in compiled code. Locks and the simulator take the slice of one sample."""

    words: np.ndarray
    starts: np.ndarray
    offsets: np.ndarray
    pool: np.ndarray
    pool_mask: int  # the number of sets - 1; that number is a power of two, so `sample & pool_mask` is the sample's set
    vocabulary_size: int
    sample_rows: int  # 2 + negatives, so a set of the pool has `sample_rows - 1` words


@inlined
def _locate_sample(data, sample):
    """Return a sample's word and context word, the position of its negatives in the pool, and their spare."""
    start = np.uint64(data.starts[np.uint64(sample) // np.uint64(GROUP)])
    word = data.words[start + np.uint64(data.offsets[np.uint64(2 * sample)])]
    context = data.words[start + np.uint64(data.offsets[np.uint64(2 * sample + 1)])]
    set_start = (sample & data.pool_mask) * (data.sample_rows - 1)
    return word, context, set_start, data.pool[np.uint64(set_start + data.sample_rows - 2)]  # the set's last word


@inlined
def _find_coordinate(data, location, column):
    """Return a row of [U; V]: the word's in U for column 0, the context word's in V for 1, else a negative's in V."""
    word, context, set_start, spare = location
    if column < 2:
        return (data.vocabulary_size + context) if column else word
    negative = data.pool[np.uint64(set_start + column - 2)]
    return data.vocabulary_size + (spare if negative == context else negative)


class _Packed(NamedTuple):  # the kernel's data in compiled code, with the methods that `define_skip_gram` needs
    indptr: _Indptr
    indices: _Indices
    number: np.ndarray  # an empty array of the dtype in which it computes
    sample_rows: int
    width: int

    def prefetch_data(kernel, sample):  # prefetches all that `_locate_sample` will read
        data = kernel.indices
        set_start = (sample & data.pool_mask) * (data.sample_rows - 1)
        prefetch(data.pool, set_start)
        prefetch(data.pool, set_start + data.sample_rows - 2)
        prefetch(data.offsets, 2 * sample)
        start = data.starts[np.uint64(sample) // np.uint64(GROUP)]
        for offset in _PREFETCHED_WORDS:
            prefetch(data.words, start + offset)

    def locate_sample(kernel, sample):
        return _locate_sample(kernel.indices, sample)

    def find_coordinate(kernel, location, column):
        return _find_coordinate(kernel.indices, location, column)

    def find_context(kernel, sample):
        return 0  # the context word is always the first of a sample's rows of V


@overload(operator.getitem, jit_options=INLINE)
def _compile_indexing(data, index):
    """Return the implementation of `indptr[i]` or `indices[start:stop]` for a stand-in; None for any other type."""
    return {_Indptr: _find_start, _Indices: _list_coordinates}.get(getattr(data, "instance_class", None))


def _find_start(data, index):
    return np.int64(index) * data.sample_rows


def _list_coordinates(data, index):  # `index` is the slice of one sample
    coordinates = np.empty(data.sample_rows, np.int32)
    _sort_coordinates(data, index.start // data.sample_rows, coordinates)
    return coordinates


@njit(nogil=True, cache=True)
def _unpack(data: _Indices, rows: np.ndarray) -> None:
    data, rows = borrowed((data, rows))
    for sample in range(len(rows)):
        _sort_coordinates(data, sample, rows[sample])


@inlined
def _sort_coordinates(data, sample, coordinates):
    """Write the coordinates of a sample in ascending order."""
    location = _locate_sample(data, sample)
    for column in range(data.sample_rows):
        coordinate = _find_coordinate(data, location, column)
        place = column
        while place > 0 and coordinates[place - 1] > coordinate:
            coordinates[place] = coordinates[place - 1]
            place -= 1
        coordinates[place] = coordinate


define_skip_gram(_Packed)
