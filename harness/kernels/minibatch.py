"""The forward and backward pass of a minibatch in one compiled loop, which reads each row where it is stored.

    for sample i of the batch:  loss += l_i(w) / batch;  gradient += gradient of l_i(w) / batch

Each kind of model has one torch operator, so that the simulator sees which tensors a pass reads and writes, and charges
its `work`. harness/problems/native_loss.py decides when a pass applies.
"""

import ctypes
import math
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

import numpy as np
import torch
from numba import njit
from torch import Tensor

from harness.kernels.loop import AHEAD, FURTHER_AHEAD
from harness.kernels.native import INLINE, LINE_BYTES, inlined, prefetch
from harness.kernels.numbers import Step
from harness.kernels.sparse_linear import HINGE, LOGISTIC, prefetch_row, row_of, slope_of
from harness.kernels.sparse_rows import dot

# The work of a pass. The unit is the time of a nonzero in the per-sample kernel on the same core. Measured on a virtual
# Xeon of 2 GHz, with the default problems in float32, and batches of 1 and 4096 random samples.
_CALL_COST = 16_000  # the Python code around the loop
_NONZERO_COST = 1.3  # a nonzero of a sparse row
_DENSE_COST = 0.18  # an element of a dense row or of the regulariser, by vector instructions
_RATING_COST = 30.0  # to find a rating and its two rows, besides their elements

_DTYPES = {torch.float32: np.dtype(np.float32), torch.float64: np.dtype(np.float64)}
_LINEAR_SOFTPLUS = 20.0  # torch's softplus(x) is x above this
_NUMBERS = Step(learning_rate=0.0, atomic=False, quantum=0.0)  # `dot` needs a `Step`, but ignores it for floats
_ARGUMENTS = "Tensor[] weights, Tensor(a!)[] gradients, Tensor[] data, Tensor? samples, int loss_code, float l2"
_LIBRARY = torch.library.Library("twinclock", "FRAGMENT")
_WORK: dict[Any, Callable[..., float]] = {}  # for each operator, the function that returns the cost of its loop


class _Thread(threading.local):
    is_allowed = True


_thread = _Thread()


@contextmanager
def allowing_passes(is_allowed: bool) -> Iterator[None]:
    """Decide whether the calling thread may use native passes in a block. A simulated GPU, for one, may not."""
    before = _thread.is_allowed
    _thread.is_allowed = is_allowed
    try:
        yield
    finally:
        _thread.is_allowed = before


def are_passes_allowed() -> bool:
    """Return whether the calling thread may use native passes."""
    return _thread.is_allowed


def is_pass(operator: Any) -> bool:
    """Return whether a torch operator is a native pass."""
    return operator in _WORK


def count_work(operator: Any, arguments: tuple) -> float:
    """Return the cost of a call of a native pass, in nonzeros of the per-sample kernel."""
    weights, _, data, samples, _, l2 = arguments
    return _CALL_COST + _WORK[operator](weights, data, samples, l2)


def _define_pass(name: str, run: Callable[..., float], work: Callable[..., float]) -> Any:
    """Return an operator that adds the gradient of a batch's loss to `gradients`, and returns that loss.

    The last tensor of the operator's `data` has one entry for each sample. Its `samples` selects the batch. With None,
    the batch is all of `data`, which then has the form that the problem's `gather` returns.

    Args:
        run: takes the operator's arguments as NumPy arrays, with the weights and gradients flat.
        work: takes weights, data, samples and l2, and returns the cost of the loop.
    """

    def run_on_cpu(
        weights: list[Tensor],
        gradients: list[Tensor],
        data: list[Tensor],
        samples: Tensor | None,
        loss_code: int,
        l2: float,
    ) -> Tensor:
        flat_weights = [_view_flat(weight) for weight in weights]
        flat_gradients = [_view_flat(gradient) for gradient in gradients]
        arrays = [np.ascontiguousarray(tensor.numpy()) for tensor in data]
        indices = np.arange(len(arrays[-1])) if samples is None else samples.numpy().astype(np.int64)
        loss = run(*flat_weights, *flat_gradients, *arrays, indices, loss_code, l2)
        return torch.scalar_tensor(loss, dtype=weights[0].dtype)

    _LIBRARY.define(f"{name}({_ARGUMENTS}) -> Tensor")
    _LIBRARY.impl(name, run_on_cpu, "CPU")
    operator = getattr(torch.ops.twinclock, name).default
    _WORK[operator] = work
    return operator


def _view_flat(tensor: Tensor) -> np.ndarray:
    """Return a contiguous tensor's memory as a flat array. `Tensor.numpy` would keep FSDP from freeing that memory."""
    memory = (ctypes.c_char * tensor.nbytes).from_address(tensor.data_ptr())
    return np.frombuffer(memory, _DTYPES[tensor.dtype])


@inlined
def _check_samples(samples: np.ndarray, num_samples: int) -> None:
    for sample in samples:
        if not 0 <= sample < num_samples:
            raise IndexError("a sample index is not in the training set")


@inlined
def _compute_loss_and_slope(loss_code: int, margin: float, label: float) -> tuple[float, float]:
    """Return a classifier's loss of one sample and its derivative, as the problem's `pointwise` computes them."""
    agreement = np.float64(label * margin)
    if loss_code == LOGISTIC:
        if -agreement > _LINEAR_SOFTPLUS:
            return -agreement, -np.float64(label)
        odds = math.exp(-agreement)
        return math.log1p(odds), -label * odds / (1.0 + odds)
    hinge = 0.0 if agreement > 1.0 else 1.0 - agreement
    return (hinge if loss_code == HINGE else hinge * hinge), slope_of(loss_code, margin, label)


@njit(**INLINE, fastmath={"reassoc"})  # lets the compiler sum with vector instructions
def _dot_rows(first: np.ndarray, first_start: int, second: np.ndarray, second_start: int, width: int) -> float:
    total = first.dtype.type(0)
    for k in range(width):
        total += first[first_start + k] * second[second_start + k]
    return total


@inlined
def _add_regulariser(weights: np.ndarray, gradient: np.ndarray, l2: float) -> float:
    """Add the gradient of l2/2 |w|^2, and return its value."""
    if l2 == 0.0:
        return 0.0
    factor = weights.dtype.type(l2)
    for j in range(len(weights)):
        gradient[j] += factor * weights[j]
    return 0.5 * l2 * _dot_rows(weights, np.uint64(0), weights, np.uint64(0), np.uint64(len(weights)))


@njit(nogil=True, cache=True)
def _run_sparse_loop(
    weights: np.ndarray,
    gradient: np.ndarray,
    indices: np.ndarray,
    values: np.ndarray,
    indptr: np.ndarray,
    labels: np.ndarray,
    samples: np.ndarray,
    loss_code: int,
    l2: float,
) -> float:
    """Add the gradient of a linear classifier on a batch of sparse rows to `gradient`, and return the batch's loss."""
    _check_samples(samples, len(labels))
    size = len(samples)
    total = 0.0
    for visit in range(size):
        prefetch(indptr, samples[min(visit + FURTHER_AHEAD, size - 1)])
        start, stop = row_of(indptr, samples[visit])
        margin = dot(indices, values, weights, start, stop, _NUMBERS)
        loss, slope = _compute_loss_and_slope(loss_code, margin, labels[samples[visit]])
        ahead = samples[min(visit + AHEAD, size - 1)]
        prefetch(labels, ahead)
        prefetch_row(indptr, indices, values, ahead)
        total += loss
        scale = values.dtype.type(slope / size)
        for position in range(start, stop):
            gradient[np.uint32(indices[position])] += scale * values[position]
    return total / size + _add_regulariser(weights, gradient, l2)


def _run_sparse(
    weights: np.ndarray,
    gradient: np.ndarray,
    indices: np.ndarray,
    values: np.ndarray,
    starts: np.ndarray,
    labels: np.ndarray,
    *others: Any,
) -> float:
    """Run the sparse loop. `starts` is `indptr` for the stored rows, but for gathered ones it lacks the final end."""
    has_final_end = len(starts) > len(labels)
    indptr = starts if has_final_end else np.append(starts, np.int64(len(indices)))
    return _run_sparse_loop(weights, gradient, indices, values, indptr, labels, *others)


def _count_sparse_work(weights: list[Tensor], data: list[Tensor], samples: Tensor | None, l2: float) -> float:
    indices, _values, indptr, _labels = data
    nonzeros = len(indices)
    if samples is not None:
        starts = indptr.numpy()
        nonzeros = int((starts[1:][samples.numpy()] - starts[samples.numpy()]).sum())  # the rows' ends minus starts
    return _NONZERO_COST * nonzeros + (_DENSE_COST * weights[0].numel() if l2 else 0.0)


@njit(nogil=True, cache=True)
def _run_dense_loop(
    weights: np.ndarray,
    gradient: np.ndarray,
    matrix: np.ndarray,
    labels: np.ndarray,
    samples: np.ndarray,
    loss_code: int,
    l2: float,
) -> float:
    """Add the gradient of least squares on a batch to `gradient`, and return the batch's loss. `matrix` is flat."""
    _check_samples(samples, len(labels))
    size = len(samples)
    width = np.uint64(len(weights))
    total = 0.0
    for visit in range(size):
        _prefetch_block(matrix, np.uint64(samples[min(visit + AHEAD, size - 1)]) * width, width)
        start = np.uint64(samples[visit]) * width
        error = _dot_rows(matrix, start, weights, np.uint64(0), width) - labels[samples[visit]]
        total += error * error
        scale = matrix.dtype.type(error / size)
        for k in range(width):
            gradient[k] += scale * matrix[start + k]
    return 0.5 * total / size + _add_regulariser(weights, gradient, l2)


def _run_dense(weights: np.ndarray, gradient: np.ndarray, matrix: np.ndarray, *others: Any) -> float:
    return _run_dense_loop(weights, gradient, matrix.reshape(-1), *others)


def _count_dense_work(weights: list[Tensor], data: list[Tensor], samples: Tensor | None, l2: float) -> float:
    batch_size = len(data[-1] if samples is None else samples)
    rows = batch_size + 1 if l2 else batch_size  # the regulariser costs as much as one more row
    return _DENSE_COST * rows * weights[0].numel()


@inlined
def _prefetch_block(array: np.ndarray, start: int, length: int) -> None:
    for k in range(np.uint64(0), length, np.uint64(LINE_BYTES // array.itemsize)):
        prefetch(array, start + k)
    prefetch(array, start + length - np.uint64(1))


@njit(nogil=True, cache=True)
def _run_factor_loop(
    users: np.ndarray,
    items: np.ndarray,
    user_gradient: np.ndarray,
    item_gradient: np.ndarray,
    rarity: np.ndarray,
    rows: np.ndarray,
    values: np.ndarray,
    samples: np.ndarray,
    loss_code: int,
    l2: float,
) -> float:
    """Add the gradients of a factorization Z = L R' (factorization.py) on a batch of ratings, and return its loss.

    `users` is L and `items` is R, both flat. `rows` has each rating's user and item as row numbers of the stack [L; R].
    """
    _check_samples(samples, len(values))
    size = len(samples)
    number = values.dtype.type
    width = np.uint64((len(users) + len(items)) // len(rarity))  # both are flat, and `rarity` has a number for each row
    total = 0.0
    for visit in range(size):
        ahead = samples[min(visit + FURTHER_AHEAD, size - 1)]
        prefetch(rows, 2 * ahead)
        prefetch(values, ahead)
        user, item = rows[samples[min(visit + AHEAD, size - 1)]]  # a later rating, whose rows are prefetched
        left = np.uint64(user) * width  # where the row begins in `users`
        right = np.uint64(item) * width - np.uint64(len(users))  # and in `items`, which follows `users` in the stack
        _prefetch_block(users, left, width)
        _prefetch_block(items, right, width)
        _prefetch_block(user_gradient, left, width)
        _prefetch_block(item_gradient, right, width)
        user, item = rows[samples[visit]]  # the current rating
        left = np.uint64(user) * width
        right = np.uint64(item) * width - np.uint64(len(users))
        error = _dot_rows(users, left, items, right, width) - values[samples[visit]]
        squares = rarity[user] * _dot_rows(users, left, users, left, width)
        squares += rarity[item] * _dot_rows(items, right, items, right, width)
        total += error * error + l2 * squares
        scale = number(error / size)
        user_decay = number(l2 / size * rarity[user])
        item_decay = number(l2 / size * rarity[item])
        for k in range(width):
            user_gradient[left + k] += scale * items[right + k] + user_decay * users[left + k]
        for k in range(width):
            item_gradient[right + k] += scale * users[left + k] + item_decay * items[right + k]
    return 0.5 * total / size


def _count_factor_work(weights: list[Tensor], data: list[Tensor], samples: Tensor | None, l2: float) -> float:
    return len(data[-1] if samples is None else samples) * (_RATING_COST + 2 * _DENSE_COST * weights[0].shape[1])


# data: indices, values, indptr and labels of sparse rows
SPARSE_PASS = _define_pass("sparse_linear_pass", _run_sparse, _count_sparse_work)
# data: the matrix and the labels of least squares
DENSE_PASS = _define_pass("least_squares_pass", _run_dense, _count_dense_work)
# data: the rarity of each row of [L; R], then the two rows and the value of each rating
FACTOR_PASS = _define_pass("factorization_pass", _run_factor_loop, _count_factor_work)
