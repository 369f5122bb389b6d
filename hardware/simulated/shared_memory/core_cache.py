"""The lines that a core's own cache holds, in compiled code.

The cache has sets of `WAYS` lines; a full set evicts the line that was used longest ago. Pages are placed in sets at
random, like physical pages. A *row* is the data of one training sample. Rows are read once and not again soon, so they
only evict other lines, from all sets in turn. A *way* is the place of one line in a set.
"""

import math
from typing import Any

import numpy as np
import torch
from numba import njit

from hardware.simulated.shared_memory.memory import PAGE_BYTES
from harness.kernels.base import Kernel
from harness.kernels.native import inlined

WAYS = 16  # lines per set, as in the second-level cache of Intel's server cores since Skylake
NOWHERE = np.uint64(2**63)  # marks an empty way; models' lines have smaller numbers, and rows' lines larger ones


def empty(num_caches: int, cache_bytes: int, line_bytes: int) -> np.ndarray:
    """Return caches that hold nothing, shape (caches, sets, ways)."""
    capacity = cache_bytes // line_bytes
    ways = min(WAYS, capacity)
    return np.full((num_caches, capacity // ways, ways), NOWHERE)


def sets_of(num_lines: int, num_sets: int, line_bytes: int, seed: int) -> np.ndarray:
    """Return the set of each of this many consecutive lines, int64, shape (num_lines,)."""
    page_lines = min(PAGE_BYTES // line_bytes, num_sets)  # the lines of a page go to consecutive sets
    num_pages = math.ceil(num_lines / page_lines)
    first_sets = np.random.default_rng(seed).integers(0, num_sets // page_lines, num_pages) * page_lines
    return (first_sets[:, None] + np.arange(page_lines)).ravel()[:num_lines]


def row_bytes(kernel: Kernel) -> tuple[int, int]:
    """Return the bytes of a row without its nonzeros, and of each nonzero."""
    data = kernel.row_data
    if data is None:  # such a kernel declares only which coordinates its rows touch
        return kernel.indptr.itemsize, kernel.indices.itemsize
    return data.sample_bytes, data.nonzero_bytes


def row_lines(kernel: Kernel, line_bytes: int) -> tuple[float, float]:
    """Return how many lines pass through the cache for a row without its nonzeros, and for each nonzero."""
    sample_bytes, nonzero_bytes = row_bytes(kernel)
    return sample_bytes / line_bytes, nonzero_bytes / line_bytes


@inlined
def use(cached: Any, core: int, number: int, line: int) -> tuple[bool, int]:
    """Make a line the last used of its set; return whether the set held it, and which line the set evicts, or NOWHERE.

    Args:
        cached: the sets of all cores, shape (cores, sets, ways).
        number: the number of the set. Passing a view of the set would make numba count references.
    """
    incoming = line  # it takes the first way, and each line that it displaces moves back by one
    for way in range(cached.shape[2]):
        present = cached[core, number, way]
        cached[core, number, way] = incoming
        is_hit = present == line
        if is_hit or present == NOWHERE:
            return is_hit, NOWHERE
        incoming = present
    return False, incoming


@inlined
def drop(cached: Any, core: int, number: int, line: int) -> None:
    """Remove a line from a set. The lines behind it move up, since `use` stops at the first empty place."""
    is_reached = False
    last = cached.shape[2] - 1
    for way in range(last + 1):
        is_reached |= cached[core, number, way] == line
        if is_reached:
            cached[core, number, way] = cached[core, number, way + 1] if way < last else NOWHERE


@inlined
def lines_passing(each: Any, nonzeros: int) -> int:
    """Return the lines of a row with this many nonzeros. `each` is (lines per row, lines per nonzero)."""
    return np.int64(math.ceil(each[0] + each[1] * nonzeros))


@njit(nogil=True, cache=True)
def _count_misses(cached: Any, set_of: Any, base: int, shift: int, block: int, row_size: Any, rows: Any) -> np.ndarray:
    """Return each sample's misses in a model that begins at line `base`, and has 2^`shift` parameters in a line."""
    indptr, indices, samples = rows  # the CSR arrays of the samples' coordinates, and the samples to visit
    misses = np.zeros(len(samples), np.int64)
    passed = NOWHERE  # each line of a row gets a new number above this one
    num_sets = np.uint64(cached.shape[1])
    for visit in range(len(samples)):
        begin = indptr[samples[visit]]
        end = indptr[samples[visit] + 1]
        for _ in range(lines_passing(row_size, end - begin)):
            passed += np.uint64(1)
            use(cached, 0, passed % num_sets, passed)
        for position in range(begin, end):
            first = np.uint64(np.uint32(indices[position])) * np.uint64(block)  # a coordinate has `block` parameters
            last = first + np.uint64(block - 1)
            for line in range(first >> np.uint64(shift), (last >> np.uint64(shift)) + np.uint64(1)):
                hit, _ = use(cached, 0, set_of[line], np.uint64(base) + np.uint64(line))
                misses[visit] += not hit
    return misses


class CoreCache:
    """The cache of a core, for models that only this core uses."""

    def __init__(self, cache_bytes: int, line_bytes: int) -> None:
        self._cached = empty(1, cache_bytes, line_bytes)
        self._line_bytes = line_bytes
        self._models: dict[tuple[int, int], tuple[int, np.ndarray]] = {}  # first line and sets, by address and bytes
        self._num_lines = 0

    def misses(self, model: torch.Tensor, kernel: Kernel, samples: torch.Tensor) -> np.ndarray:
        """Return how many lines of a model each sample of a kernel finds evicted, int64, shape (samples,)."""
        place = model.data_ptr(), model.nbytes
        if place not in self._models:
            count = math.ceil(model.nbytes / self._line_bytes)
            sets = sets_of(count, self._cached.shape[1], self._line_bytes, seed=self._num_lines)
            self._models[place] = self._num_lines, sets
            self._num_lines += count
        first, sets = self._models[place]
        shift = (self._line_bytes // model.itemsize).bit_length() - 1  # log2 of the parameters in a line
        rows = kernel.indptr.numpy(), kernel.indices.numpy(), samples.numpy()
        return _count_misses(self._cached, sets, first, shift, kernel.block, row_lines(kernel, self._line_bytes), rows)
