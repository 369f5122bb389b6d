"""Coordinate descent on linear models with a regulariser, f(w) = 1/n sum_i l(x_i . w, y_i) + l2/2 |w|^2.

Dual descent visits samples and keeps a dual variable for each, and all visits share the weights. Primal descent visits
features and keeps a weight for each, and all visits share the margins. A visit reads the entries of the shared vector
at its nonzeros, and adds a multiple of its row (or column) to it.

Dual (Hsieh, Chang, Lin, Keerthi, Sundararajan, ICML 2008, Algorithm 1; logistic: Yu, Huang, Lin, Machine Learning
2011), scaled as SDCA (Shalev-Shwartz and Zhang, JMLR 2013): w = 1/(l2 n) sum_i a_i y_i x_i, and a visit of sample i
with q = |x_i|^2 / (l2 n) and t = y_i x_i . w moves a = a_i to the maximum of the dual along it:

    hinge          a + (1 - t) / q, within [0, 1]
    squared hinge  (1 - t + q a) / (1/2 + q), at least 0
    logistic       the root b of  log(b / (1 - b)) + t + q (b - a) = 0
    squares        (a_i multiplies x_i itself)  (y_i - x_i . w + q a) / (1 + q)

Primal (Shalev-Shwartz and Tewari, JMLR 2011, Algorithm 1, with a bound per coordinate, and the regulariser smooth): a
visit of feature j with g = 1/n sum_i l'(z_i, y_i) x_ij + l2 w_j, z = X w, moves w_j by -g / L_j, where L_j = c/n sum_i
x_ij^2 + l2 and c bounds l''.
"""

import math
from typing import ClassVar, NamedTuple, override

import numpy as np
import torch
from numba import njit

from harness.kernels.functions import define
from harness.kernels.native import inlined, prefetch
from harness.kernels.numbers import add
from harness.kernels.on_rows import OnRows
from harness.kernels.sparse_linear import (
    HINGE,
    LOGISTIC,
    SQUARED_HINGE,
    SQUARES,
    SparseLinearKernel,
    prefetch_row,
    row_of,
    slope_of,
)
from harness.kernels.sparse_rows import dot

CURVATURE = {LOGISTIC: 0.25, SQUARES: 1.0, SQUARED_HINGE: 2.0}  # bounds of l''; the hinge has none
_TINY = 1e-300  # replaces the norm of an empty row


class DualKernel(OnRows):
    """Dual coordinate descent; its model is the weights. The step is relative: 1 moves to the optimum.

    Args:
        linear: the data, the loss and the regulariser, l2 > 0.
        dual: a, shape (samples,), written.
    """

    name: ClassVar[str] = "dual_coordinate_descent"
    adds_beyond_model: ClassVar[bool] = True  # it also adds to `dual`

    def __init__(self, linear: SparseLinearKernel, dual: torch.Tensor) -> None:
        self.linear = linear
        self.rows = linear.rows
        self.dual = dual
        self.relative_sample_cost = 18.0 if linear.loss_code == LOGISTIC else 0.0  # Newton steps to a root

    @override
    def native(self) -> _Dual:
        linear = self.linear
        rows = self.rows
        parts = (rows.indptr, rows.indices, rows.values, linear.labels, rows.squared_norms, self.dual)
        return _Dual(*(part.numpy() for part in parts), linear.loss_code, 1.0 / (linear.l2 * len(rows)))


class PrimalKernel(OnRows):
    """Primal coordinate descent; its samples are features, and its model is the margins.

    Args:
        linear: the data, a smooth loss and the regulariser.
        weights: w, shape (features,), written.
    """

    name: ClassVar[str] = "coordinate_descent"
    rows_name: ClassVar[str] = "columns"
    model_name: ClassVar[str] = "margins"
    adds_beyond_model: ClassVar[bool] = True  # it also adds to `weights`
    relative_cost = 2.8

    def __init__(self, linear: SparseLinearKernel, weights: torch.Tensor) -> None:
        self.linear = linear
        self.rows = linear.rows.columns
        self.weights = weights

    @override
    def native(self) -> _Primal:
        linear = self.linear
        columns = self.rows
        parts = (columns.indptr, columns.indices, columns.values, linear.labels, columns.squared_norms, self.weights)
        code = linear.loss_code
        return _Primal(*(part.numpy() for part in parts), code, CURVATURE[code], float(linear.l2))


class _Dual(NamedTuple):
    indptr: np.ndarray
    indices: np.ndarray
    values: np.ndarray
    labels: np.ndarray
    squared_norms: np.ndarray
    dual: np.ndarray
    loss_code: int
    scale: float  # 1 / (l2 n)


class _Primal(NamedTuple):
    indptr: np.ndarray
    indices: np.ndarray
    values: np.ndarray
    labels: np.ndarray
    squared_norms: np.ndarray
    weights: np.ndarray
    loss_code: int
    curvature: float
    l2: float


@njit(nogil=True)
def logistic_dual(old: float, margin: float, quadratic: float) -> float:
    """Return the root b of log(b / (1 - b)) + margin + quadratic * (b - old) = 0, in (0, 1).

    It takes Newton steps on s = log(b / (1 - b)), within an interval around the root that each step narrows.
    """
    low = -margin - quadratic * (1.0 - old)
    high = -margin + quadratic * old
    s = min(max(-margin, low), high)
    for _ in range(60):
        b = 1.0 / (1.0 + math.exp(-s)) if s > -700.0 else 0.0  # `exp` overflows just above 700
        error = s + margin + quadratic * (b - old)
        change = error / (1.0 + quadratic * b * (1.0 - b))
        if abs(change) <= 1e-8 * (1.0 + abs(s)):  # a step squares the error
            s -= change
            break
        if error > 0.0:
            high = s
        else:
            low = s
        s = s - change if low < s - change < high else 0.5 * (low + high)  # bisect if the step leaves the interval
    return 1.0 / (1.0 + math.exp(-s)) if s > -700.0 else 0.0


@inlined
def _find_best_dual(loss_code: int, old: float, margin: float, label: float, quadratic: float) -> float:
    """Return the new a by the module's table, in which a is `old`, x_i . w is `margin`, and q is `quadratic`."""
    if loss_code == HINGE:
        return min(max(old + (1.0 - label * margin) / max(quadratic, _TINY), 0.0), 1.0)
    if loss_code == SQUARED_HINGE:
        return max((1.0 - label * margin + quadratic * old) / (0.5 + quadratic), 0.0)
    if loss_code == LOGISTIC:
        return logistic_dual(old, label * margin, quadratic)
    return (label - margin + quadratic * old) / (1.0 + quadratic)


# The functions below implement prefetch, `read` and `write` of functions.py, and numba requires their parameter names.
# In the dual, `weights` is w, `sample` is i, and `slope` is the change of a_i that `read` has returned.
def _prefetch_sample(kernel, weights, sample):
    for array in (kernel.labels, kernel.squared_norms, kernel.dual):
        prefetch(array, np.uint32(sample))
    prefetch_row(kernel.indptr, kernel.indices, kernel.values, sample)


def _compute_dual_change(kernel, weights, sample, step):
    start, stop = row_of(kernel.indptr, sample)
    margin = np.float64(dot(kernel.indices, kernel.values, weights, start, stop, step))
    old = np.float64(kernel.dual[sample])
    quadratic = kernel.squared_norms[sample] * kernel.scale
    best = _find_best_dual(kernel.loss_code, old, margin, np.float64(kernel.labels[sample]), quadratic)
    return step.learning_rate * (best - old)


def _apply_dual_change(kernel, weights, sample, slope, step, salt):
    number = kernel.values.dtype.type  # converts to the precision of the data
    start, stop = row_of(kernel.indptr, sample)
    add(kernel.dual, np.uint32(sample), number(slope), step, salt)
    signed = slope if kernel.loss_code == SQUARES else slope * kernel.labels[sample]  # w has a_i x_i, or a_i y_i x_i
    scale = number(signed * kernel.scale)
    for position in range(start, stop):
        add(weights, np.uint32(kernel.indices[position]), scale * kernel.values[position], step, salt)


# In the primal, `weights` holds the margins z, and w is `kernel.weights`. `sample` is a feature j, its "row" is column
# j of X, and `slope` is the change of w_j.
def _prefetch_feature(kernel, weights, sample):
    for array in (kernel.squared_norms, kernel.weights):
        prefetch(array, np.uint32(sample))
    prefetch_row(kernel.indptr, kernel.indices, kernel.values, sample)


def _compute_primal_change(kernel, weights, sample, step):
    start, stop = row_of(kernel.indptr, sample)
    gradient = 0.0
    for position in range(start, stop):
        i = np.uint32(kernel.indices[position])
        gradient += slope_of(kernel.loss_code, weights[i], kernel.labels[i]) * kernel.values[position]
    gradient = gradient / len(kernel.labels) + kernel.l2 * kernel.weights[sample]
    bound = kernel.curvature / len(kernel.labels) * kernel.squared_norms[sample] + kernel.l2  # L_j
    return -step.learning_rate * gradient / max(bound, _TINY)


def _apply_primal_change(kernel, weights, sample, slope, step, salt):
    change = kernel.values.dtype.type(slope)
    start, stop = row_of(kernel.indptr, sample)
    add(kernel.weights, np.uint32(sample), change, step, salt)
    for position in range(start, stop):
        add(weights, np.uint32(kernel.indices[position]), change * kernel.values[position], step, salt)


define(_Dual, _prefetch_sample, _compute_dual_change, _apply_dual_change)
define(_Primal, _prefetch_feature, _compute_primal_change, _apply_primal_change)
