"""Per-sample SGD of a linear model on sparse rows.

    for sample i:  m = x_i . w;  w_j <- w_j - eta * (l'(m, y_i) * x_ij + l2 * r_j * w_j)  for the nonzeros j of x_i

This is the update of Hogwild! (Niu, Recht, Re, Wright, NIPS 2011, section 2, with the regulariser of equation 3) for
the losses logistic, hinge, squared hinge and squares: the factor r_j = samples / samples that have feature j makes the
regulariser right in the mean, although an update touches only the nonzeros of its sample.
"""

import copy
import math
from functools import cached_property
from typing import ClassVar, NamedTuple, override

import numpy as np
import torch

from harness.kernels.functions import define
from harness.kernels.native import LINE_BYTES, inlined, prefetch
from harness.kernels.numbers import add, load
from harness.kernels.on_rows import OnRows
from harness.kernels.pages import use_huge_pages
from harness.kernels.row_data import RowData
from harness.kernels.sparse_rows import SparseRows, dot

LOGISTIC, HINGE, SQUARES, SQUARED_HINGE = range(4)  # loss codes


class SparseLinearKernel(OnRows):
    """Per-sample SGD of a linear model on sparse rows.

    Args:
        rows: the training set.
        labels: shape (samples,), the dtype of `rows.values`; -1 or +1, or any number for SQUARES.
        loss_code: LOGISTIC, HINGE, SQUARES or SQUARED_HINGE.
        l2: factor of |w|^2 / 2 in the objective, >= 0.
    """

    name: ClassVar[str] = "sgd"

    def __init__(self, rows: SparseRows, labels: torch.Tensor, loss_code: int, l2: float = 0.0) -> None:
        self.rows = rows
        self.labels = labels
        self.loss_code = loss_code
        self.l2 = l2
        self.relative_cost = 1.3 if l2 else 1.0
        use_huge_pages(rows.indptr, rows.indices, rows.values)

    @cached_property
    def rarity(self) -> torch.Tensor:
        """r_j: the number of samples divided by the number of those that have feature j, shape (features,)."""
        return self.rows.rarity()

    @property
    @override
    def row_data(self) -> RowData:
        rows = self.rows
        return RowData(rows.indptr, {"indices": rows.indices, "values": rows.values}, {"labels": self.labels})

    def over(self, data: RowData) -> SparseLinearKernel:
        """Return the same updates over other rows. The result keeps the `rarity` of the original rows."""
        other = copy.copy(self)
        values = data.by_nonzero
        other.rarity = self.rarity
        other.rows = SparseRows(data.indptr, values["indices"], values["values"], self.rows.num_features)
        other.labels = data.by_sample["labels"]
        return other

    def renumbered(self, places: torch.Tensor, num_coordinates: int) -> SparseLinearKernel:
        """Return the same updates for renumbered coordinates.

        If the new numbers do not ascend, rows are sorted again, and their sums are added in another order.
        """
        other = copy.copy(self)
        other.rows = self.rows.renumbered(places, num_coordinates)
        other.rarity = self.rarity.new_zeros(num_coordinates)
        other.rarity[places] = self.rarity
        return other

    @override
    def native(self) -> _Linear:
        rows = self.rows
        rarity = self.rarity if self.l2 else rows.values[:0]  # only the regulariser reads it
        views = (part.numpy() for part in (rows.indptr, rows.indices, rows.values, self.labels, rarity))
        return _Linear(*views, self.loss_code, float(self.l2))


class _Linear(NamedTuple):
    indptr: np.ndarray
    indices: np.ndarray
    values: np.ndarray
    labels: np.ndarray
    rarity: np.ndarray
    loss_code: int
    l2: float


@inlined
def slope_of(loss_code: int, margin: float, label: float) -> float:
    """Return the derivative of the loss with respect to the margin m = x . w.

    The losses are log(1 + exp(-ym)), the hinge max(0, 1 - ym), its square, and (m - y)^2 / 2. At the kink of the hinge
    the subgradient is -y.
    """
    if loss_code == LOGISTIC:
        return -label / (1.0 + math.exp(label * margin))
    if loss_code == HINGE:
        return -label if label * margin <= 1.0 else 0.0
    if loss_code == SQUARED_HINGE:
        return -2.0 * label * max(1.0 - label * margin, 0.0)
    return margin - label


@inlined
def row_of(indptr: np.ndarray, sample: int) -> tuple[int, int]:
    """Return where a row begins and ends; unsigned, which avoids a test for negative positions."""
    return np.uint64(indptr[sample]), np.uint64(indptr[sample + 1])


@inlined
def prefetch_row(indptr: np.ndarray, indices: np.ndarray, values: np.ndarray, sample: int) -> None:
    """Prefetch the cache lines of a row, without waiting for them: rows are visited in random order."""
    line = np.uint64(LINE_BYTES // values.itemsize)
    start, stop = row_of(indptr, sample)
    for position in range(start, stop, line):
        prefetch(indices, position)
        prefetch(values, position)


def ask_for_row(kernel, weights, sample):
    """Implement `prefetch_sample` for any kernel whose samples are rows with labels."""
    prefetch(kernel.labels, np.uint32(sample))
    prefetch_row(kernel.indptr, kernel.indices, kernel.values, sample)


def slope_of_row(kernel, weights, sample, step):
    """Implement `read` for any kernel that needs the slope at its model."""
    start, stop = row_of(kernel.indptr, sample)
    margin = dot(kernel.indices, kernel.values, weights, start, stop, step)
    return slope_of(kernel.loss_code, margin, kernel.labels[sample])


def _descend(kernel, weights, sample, slope, step, salt):  # implements `write` of functions.py; `slope` is l'(m, y_i)
    number = kernel.values.dtype.type
    start, stop = row_of(kernel.indptr, sample)
    scale = number(step.learning_rate * slope)
    if kernel.l2 == 0.0:
        for position in range(start, stop):
            add(weights, np.uint32(kernel.indices[position]), -(scale * kernel.values[position]), step, salt)
        return
    decay = number(step.learning_rate * kernel.l2)
    for position in range(start, stop):
        j = np.uint32(kernel.indices[position])
        shrinkage = decay * kernel.rarity[j] * load(weights, j, step)
        add(weights, j, -(scale * kernel.values[position] + shrinkage), step, salt)


define(_Linear, ask_for_row, slope_of_row, _descend)
