"""Per-sample SGD of a matrix completed by two factors, Z = L R'.

    for entry (u, v):  e = L_u . R_v - Z_uv
        L_u <- L_u - eta * (e * R_v + l2 * r_u * L_u)
        R_v <- R_v - eta * (e * L_u + l2 * r_v * R_v)       both from the old L_u and R_v

This is the update of Hogwild! (Niu, Recht, Re, Wright, NIPS 2011, section 2, "Matrix Completion"), with the regulariser
split over the entries of a row and of a column: r_u = entries / entries of row u, r_v likewise. `read` computes e;
`write` multiplies it with L_u and R_v as they are by then. A coordinate is one row of L or R.
"""

from typing import Any, ClassVar, NamedTuple, override

import numpy as np
import torch
from numba import njit, types
from numba.extending import overload

from harness.kernels.base import Kernel
from harness.kernels.functions import define
from harness.kernels.native import INLINE, LINE_BYTES, inlined, prefetch
from harness.kernels.numbers import Step, add, load

# These costs are relative to a nonzero of the sparse linear kernel, which took 3.0 ns on an Intel Xeon with AVX-512.
# On that core a rating took 11.1, 18.9, 13.8 and 20.2 ns at widths 16, 30, 32 and 64, with float32 in its caches.
_ROW_COST = 1.5
_PARAMETER_COST = 0.035
_NUMBERS = Step(learning_rate=0.0, atomic=False, quantum=0.0)  # `load` needs a `Step`, but ignores it for floats


class FactorizationKernel(Kernel):
    """Per-sample SGD of two factors: the model is [L; R], row after row.

    Args:
        rows: int32, shape (samples, 2): u and num_users + v of each entry, so that both are row numbers of [L; R].
        values: Z of each entry, float32 or float64, shape (samples,).
        num_rows: rows of [L; R].
        width: columns of L and R, >= 1.
        l2: factor of (|L|^2 + |R|^2) / 2 in the objective, >= 0.
    """

    name: ClassVar[str] = "factorization"

    def __init__(self, rows: torch.Tensor, values: torch.Tensor, num_rows: int, width: int, l2: float) -> None:
        self.rows = rows
        self.values = values
        self.num_rows = num_rows
        self.block = width
        self.l2 = l2
        self.rarity = rarity(rows, num_rows).to(values.dtype)
        self.relative_cost = _ROW_COST / width + _PARAMETER_COST  # to find a row, then vector instructions on it
        self._indptr = torch.from_numpy(np.arange(0, rows.numel() + 1, 2))

    @property
    @override
    def indptr(self) -> torch.Tensor:
        return self._indptr

    @property
    @override
    def indices(self) -> torch.Tensor:
        return self.rows.view(-1)

    @property
    @override
    def num_coordinates(self) -> int:
        return self.num_rows

    @override
    def native(self) -> _Factors:
        views = (part.numpy() for part in (self.indptr, self.indices, self.values, self.rarity))
        return _Factors(*views, self.block, float(self.l2))


class _Factors(NamedTuple):
    indptr: np.ndarray
    indices: np.ndarray
    values: np.ndarray
    rarity: np.ndarray  # r_u or r_v of each row of [L; R]
    width: int
    l2: float

    def prefetch_data(kernel, sample):  # replaces the default of `functions.prefetch_data`
        prefetch(kernel.indices, np.uint64(2) * np.uint64(sample))
        prefetch(kernel.values, np.uint64(sample))


def rarity(rows: torch.Tensor, num_rows: int) -> torch.Tensor:
    """Return r_u and r_v, float64, shape (num_rows,), given `rows` of shape (entries, 2); 0 for a row without any."""
    counts = np.bincount(rows.view(-1).numpy(), minlength=num_rows)
    return torch.from_numpy(np.where(counts > 0, len(rows) / np.maximum(counts, 1), 0.0))


def predictions(rows: torch.Tensor, weights: torch.Tensor, width: int) -> torch.Tensor:
    """Return L_u . R_v, shape (entries,), from `rows` as the kernel takes them and the flat [L; R], in its dtype."""
    out = torch.empty(len(rows), dtype=weights.dtype)
    _predict(rows.view(-1).numpy(), weights.numpy(), width, out.numpy())
    return out


@njit(nogil=True, cache=True)
def _predict(indices: np.ndarray, weights: np.ndarray, width: int, out: np.ndarray) -> None:
    for sample in range(len(out)):
        first, second = _locate_rows(indices, np.uint64(width), sample)
        out[sample] = dot_rows(weights, first, second, np.uint64(width), weights.dtype.type(0), _NUMBERS)


@inlined
def _locate_rows(indices: np.ndarray, width: int, sample: int) -> tuple[int, int]:
    """Return the positions at which the two rows of an entry begin; unsigned, which avoids a test for negative ones."""
    position = np.uint64(2) * np.uint64(sample)
    user = np.uint32(indices[position])
    item = np.uint32(indices[position + np.uint64(1)])
    return np.uint64(user) * width, np.uint64(item) * width


@njit(**INLINE, fastmath={"reassoc"})  # lets the compiler sum with vector instructions
def dot_rows(weights: Any, first: int, second: int, width: int, zero: float, step: Step) -> float:
    """Return the dot product of the rows of a model that begin at two positions, with the dtype of `zero`."""
    total = zero
    for k in range(width):
        total += load(weights, first + k, step) * load(weights, second + k, step)
    return total


def _prefetch_rows(kernel, weights, sample):
    width = np.uint64(kernel.width)
    line = np.uint64(LINE_BYTES // weights.itemsize)
    first, second = _locate_rows(kernel.indices, width, sample)
    for k in range(np.uint64(0), width, line):
        prefetch(weights, first + k)
        prefetch(weights, second + k)
    prefetch(weights, first + width - np.uint64(1))  # a row that starts inside a cache line may reach into one more
    prefetch(weights, second + width - np.uint64(1))


def _prefetch_nothing(kernel, weights, sample):
    pass


def _compute_error(kernel, weights, sample, step):
    width = np.uint64(kernel.width)
    first, second = _locate_rows(kernel.indices, width, sample)
    return dot_rows(weights, first, second, width, kernel.values.dtype.type(0), step) - kernel.values[sample]


def _descend(kernel, weights, sample, slope, step, salt):  # implements `write` of functions.py; `slope` is the error e
    number = kernel.values.dtype.type
    width = np.uint64(kernel.width)
    first, second = _locate_rows(kernel.indices, width, sample)
    scale = number(step.learning_rate * slope)
    position = np.uint64(2) * np.uint64(sample)
    decay = step.learning_rate * kernel.l2
    first_decay = number(decay * kernel.rarity[np.uint32(kernel.indices[position])])
    second_decay = number(decay * kernel.rarity[np.uint32(kernel.indices[position + np.uint64(1)])])
    _change_rows(weights, first, second, width, scale, first_decay, second_decay, step, salt)


def _change_rows(weights, first, second, width, scale, first_decay, second_decay, step, salt):
    """Add -(scale * other + decay * own) to both rows, using their old values."""
    raise NotImplementedError  # only compiled code calls this, for which the overload below chooses an implementation


@overload(_change_rows, jit_options=INLINE)
def _compile_change_rows(weights, first, second, width, scale, first_decay, second_decay, step, salt):
    is_float = isinstance(weights, types.Array) and isinstance(weights.dtype, types.Float)
    return _change_floats if is_float else _change_any


def _change_any(weights, first, second, width, scale, first_decay, second_decay, step, salt):  # for any kind of model
    for k in range(width):
        left = load(weights, first + k, step)
        right = load(weights, second + k, step)
        add(weights, first + k, -(scale * right + first_decay * left), step, salt)
        add(weights, second + k, -(scale * left + second_decay * right), step, salt)


_change_one_by_one = njit(**INLINE)(_change_any)


def _change_floats(weights, first, second, width, scale, first_decay, second_decay, step, salt):
    if step.atomic:
        _change_one_by_one(weights, first, second, width, scale, first_decay, second_decay, step, salt)
        return
    for k in range(width):  # LLVM vectorises this, but not `load` and `add`
        left = weights[first + k]
        right = weights[second + k]
        weights[first + k] = left - (scale * right + first_decay * left)
        weights[second + k] = right - (scale * left + second_decay * right)


define(_Factors, _prefetch_rows, _compute_error, _descend, ask_hot=_prefetch_nothing)
