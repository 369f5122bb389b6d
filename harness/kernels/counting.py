"""A kernel that counts its updates, so that lost ones can be measured.

    for sample i:  read w_j, then w_j <- w_j + eta    for the coordinates j that another kernel touches for sample i

Starting from zero with a step of 1, each parameter ends as the number of additions that were not lost. Counters are
exact up to 2^24 in float32 and 2^53 in float64.
"""

from typing import ClassVar, NamedTuple, override

import numpy as np
import torch

from harness.kernels.base import Kernel
from harness.kernels.functions import define
from harness.kernels.native import prefetch
from harness.kernels.numbers import add, load


class CountingKernel(Kernel):
    """Adds the learning rate to every parameter that a sample touches. `Kernel` describes the arguments."""

    name: ClassVar[str] = "counting"

    def __init__(self, indptr: torch.Tensor, indices: torch.Tensor, num_coordinates: int, block: int = 1) -> None:
        self._indptr = indptr
        self._indices = indices
        self._num_coordinates = num_coordinates
        self.block = block

    @property
    @override
    def indptr(self) -> torch.Tensor:
        return self._indptr

    @property
    @override
    def indices(self) -> torch.Tensor:
        return self._indices

    @property
    @override
    def num_coordinates(self) -> int:
        return self._num_coordinates

    @override
    def native(self) -> _Counting:
        return _Counting(self._indptr.numpy(), self._indices.numpy(), self.block)


class _Counting(NamedTuple):
    indptr: np.ndarray
    indices: np.ndarray
    block: int


def _prefetch_indices(kernel, weights, sample):
    for position in range(kernel.indptr[sample], kernel.indptr[sample + 1], 16):  # 16 indices fill a cache line
        prefetch(kernel.indices, position)


def _read_counters(kernel, weights, sample, step):
    total = 0.0
    for position in range(kernel.indptr[sample], kernel.indptr[sample + 1]):
        first = np.uint32(kernel.indices[position]) * kernel.block
        for j in range(first, first + kernel.block):
            total += load(weights, j, step)
    return 1.0 if total >= 0.0 else 0.0  # counters are >= 0, but the compiler does not know that, and reads them all


def _increase_counters(kernel, weights, sample, slope, step, salt):
    for position in range(kernel.indptr[sample], kernel.indptr[sample + 1]):
        first = np.uint32(kernel.indices[position]) * kernel.block
        for j in range(first, first + kernel.block):
            add(weights, j, slope * step.learning_rate, step, salt)


define(_Counting, _prefetch_indices, _read_counters, _increase_counters)
