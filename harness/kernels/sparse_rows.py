"""Samples as sparse rows."""

from dataclasses import dataclass, replace
from functools import cached_property
from typing import Any

import numpy as np
import torch
from numba import njit

from harness.kernels.native import inlined
from harness.kernels.numbers import Step, load

_NUMBERS = Step(learning_rate=0.0, atomic=False, quantum=0.0)  # `load` needs a `Step`, but ignores it for floats


@dataclass(frozen=True)
class SparseRows:
    """Samples in compressed sparse row format; indices ascend within a row, so that each occurs once.

    Args:
        indptr: int64, shape (samples + 1,): the nonzeros of row i are indptr[i] .. indptr[i + 1] - 1.
        indices: int32, shape (nonzeros,): features.
        values: float32 or float64, shape (nonzeros,).
        num_features: length of the model.
    """

    indptr: torch.Tensor
    indices: torch.Tensor
    values: torch.Tensor
    num_features: int

    def __len__(self) -> int:
        return len(self.indptr) - 1

    def gather(self, samples: torch.Tensor) -> tuple[torch.Tensor, torch.Tensor, torch.Tensor]:
        """Return the rows of a batch, one after the other. `samples` has integers, shape (batch,).

        Returns:
            indices int32 (n,), values (n,), and offsets int32 (batch,), at which each row begins.
        """
        starts = self.indptr[samples]  # (batch,)
        lengths = self.indptr[samples + 1] - starts  # (batch,)
        offsets = lengths.cumsum(0) - lengths  # (batch,)
        positions = torch.repeat_interleave(starts - offsets, lengths)  # (n,): the shift from the batch to `indices`
        positions += torch.arange(len(positions), device=positions.device)
        return self.indices[positions], self.values[positions], offsets.int()

    def part(self, start: int, stop: int) -> SparseRows:
        """Return rows start .. stop - 1, sharing memory."""
        indptr = self.indptr[start : stop + 1]
        nonzeros = slice(int(indptr[0]), int(indptr[-1]))
        return SparseRows(indptr - indptr[0], self.indices[nonzeros], self.values[nonzeros], self.num_features)

    def renumbered(self, places: torch.Tensor, num_features: int) -> SparseRows:
        """Return the same rows with feature j as places[j], ascending within each row.

        Args:
            places: int64, shape (features,), different numbers below `num_features`.
        """
        indices = places.to(torch.int32)[self.indices]
        values = self.values
        if not bool((places.diff() > 0).all()):  # the features change their order
            values = values.clone()
            _sort_rows(self.indptr.numpy(), indices.numpy(), values.numpy())
        return SparseRows(self.indptr, indices, values, num_features)

    def normalized(self, dtype: torch.dtype | None = None) -> SparseRows:
        """Return each row divided by its Euclidean norm, in `dtype` if one is given. Empty rows do not change."""
        norms = self.values.new_empty(len(self))
        _sum_squares(self.indptr.numpy(), self.values.numpy(), norms.numpy())
        norms = norms.sqrt_().clamp_min(torch.finfo(norms.dtype).tiny)
        values = torch.empty(len(self.values), dtype=dtype or self.values.dtype)
        _divide(self.indptr.numpy(), self.values.numpy(), norms.numpy(), values.numpy())
        return replace(self, values=values)

    def rarity(self) -> torch.Tensor:
        """Return len(self) divided by the number of rows with each feature, in the dtype of `values`; 0 without any."""
        counts = np.bincount(self.indices.numpy(), minlength=self.num_features)
        rarity = np.divide(len(self), counts, out=np.zeros(self.num_features), where=counts > 0)
        return self._convert_like_values(rarity)

    @cached_property
    def squared_norms(self) -> torch.Tensor:
        """|x_i|^2, shape (samples,), of the dtype of `values`."""
        row = np.repeat(np.arange(len(self)), np.diff(self.indptr.numpy()))
        squares = np.bincount(row, self.values.numpy().astype(np.float64) ** 2, minlength=len(self))
        return self._convert_like_values(squares)

    def _convert_like_values(self, array: np.ndarray) -> torch.Tensor:
        """Return an array as a tensor of the dtype of `values`.

        NumPy converts it, since the simulator would charge a torch operator only to the run that first fills the cache.
        """
        return torch.from_numpy(array.astype(self.values.numpy().dtype))

    @cached_property
    def columns(self) -> SparseRows:
        """The transpose: the samples that have each feature."""
        row = np.repeat(np.arange(len(self), dtype=np.int32), np.diff(self.indptr.numpy()))
        order = np.argsort(self.indices.numpy(), kind="stable")
        counts = np.bincount(self.indices.numpy(), minlength=self.num_features)
        parts = (np.concatenate([[0], counts.cumsum()]), row[order], self.values.numpy()[order])
        return SparseRows(*(torch.from_numpy(part) for part in parts), len(self))

    def to(self, dtype: torch.dtype) -> SparseRows:
        """Return the same rows with values of another precision."""
        return replace(self, values=self.values.to(dtype))

    def margins(self, weights: torch.Tensor) -> torch.Tensor:
        """Return x_i . w of all rows, computed natively, shape (samples,)."""
        out = torch.empty(len(self), dtype=self.values.dtype)
        views = (part.numpy() for part in (self.indptr, self.indices, self.values, weights, out))
        _fill_margins(*views)
        return out


@inlined
def dot(indices: np.ndarray, values: np.ndarray, weights: Any, start: int, stop: int, step: Step) -> float:
    """Return x . w of the row from `start` to `stop`, both uint64, in four sums that do not depend on each other."""
    zero = values.dtype.type(0)
    first = zero
    second = zero
    third = zero
    fourth = zero
    whole = start + (stop - start) // np.uint64(4) * np.uint64(4)  # the end of the last full group of four
    for p in range(start, whole, np.uint64(4)):
        q = p + np.uint64(1)
        r = p + np.uint64(2)
        s = p + np.uint64(3)
        first += values[p] * load(weights, np.uint32(indices[p]), step)
        second += values[q] * load(weights, np.uint32(indices[q]), step)
        third += values[r] * load(weights, np.uint32(indices[r]), step)
        fourth += values[s] * load(weights, np.uint32(indices[s]), step)
    for p in range(whole, stop):
        first += values[p] * load(weights, np.uint32(indices[p]), step)
    return (first + second) + (third + fourth)


@njit(nogil=True, cache=True)
def _fill_margins(
    indptr: np.ndarray, indices: np.ndarray, values: np.ndarray, weights: np.ndarray, out: np.ndarray
) -> None:
    for row in range(len(out)):
        start = np.uint64(indptr[row])
        stop = np.uint64(indptr[row + 1])
        out[row] = dot(indices, values, weights, start, stop, _NUMBERS)


@njit(nogil=True, cache=True)
def _sum_squares(indptr: np.ndarray, values: np.ndarray, out: np.ndarray) -> None:
    """Sum the squares of each row, in its order."""
    for row in range(len(out)):
        total = values.dtype.type(0)
        for p in range(np.uint64(indptr[row]), np.uint64(indptr[row + 1])):
            total += values[p] * values[p]
        out[row] = total


@njit(nogil=True, cache=True)
def _divide(indptr: np.ndarray, values: np.ndarray, divisors: np.ndarray, out: np.ndarray) -> None:
    """Divide each row by its own number."""
    for row in range(len(divisors)):
        for p in range(np.uint64(indptr[row]), np.uint64(indptr[row + 1])):
            out[p] = values[p] / divisors[row]


@njit(nogil=True, cache=True)
def _sort_rows(indptr: np.ndarray, indices: np.ndarray, values: np.ndarray) -> None:
    """Sort each row by its indices, in place."""
    for row in range(len(indptr) - 1):
        start = indptr[row]
        stop = indptr[row + 1]
        order = np.argsort(indices[start:stop])
        indices[start:stop] = indices[start:stop][order]
        values[start:stop] = values[start:stop][order]
