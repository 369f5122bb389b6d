"""Per-sample SGD of skip-gram with negative sampling (Mikolov et al., NIPS 2013, section 2.2, equation 4).

    for a word w with its context word and negatives c:  g_c = sigmoid(U_w . V_c) - [c is the context word]
        V_c <- V_c - eta * g_c * U_w
        U_w <- U_w - eta * sum_c g_c * V_c        both from the old U_w and V_c

`read` computes each g_c. `write` multiplies them with the vectors as they are by then. A coordinate is a row of U or V.
"""

from dataclasses import dataclass
from functools import cached_property
from typing import ClassVar, NamedTuple, override

import numpy as np
import torch
from numba import carray, njit, types
from numba.extending import overload

from harness.kernels.base import Kernel
from harness.kernels.factorization import dot_rows
from harness.kernels.functions import define
from harness.kernels.native import INLINE, LINE_BYTES, cast_to_pointer, inlined, prefetch, prefetch_to_write
from harness.kernels.numbers import add, load

# The unit of these costs is the time of a nonzero of the sparse linear kernel. On one core of an Intel Xeon with
# AVX-512, a row took 7.4, 14 and 41 units at widths 25, 100 and 300, with float32 in a model of 39,000 rows.
_ROW_COST = 3.5
_PARAMETER_COST = 0.12


class SkipGramKernel(Kernel):
    """Per-sample SGD of word vectors: the model is [U; V], row after row. Subclasses store the samples.

    Args:
        sample_rows: the rows that a sample touches, 2 + negatives.
        width: the length of a vector.
    """

    name: ClassVar[str] = "skip-gram"

    def __init__(
        self, num_samples: int, sample_rows: int, vocabulary_size: int, width: int, dtype: torch.dtype
    ) -> None:
        self.sample_rows = sample_rows
        self.block = width
        self.scratch_bytes = (width + sample_rows) * dtype.itemsize  # see `_view_scratch`
        self.relative_cost = _ROW_COST / width + _PARAMETER_COST
        self._num_samples = num_samples
        self._vocabulary_size = vocabulary_size
        self._number = torch.empty(0, dtype=dtype)  # carries the dtype into compiled code

    @override
    def count_samples(self) -> int:
        return self._num_samples

    @cached_property
    @override
    def indptr(self) -> torch.Tensor:
        return torch.from_numpy(np.arange(0, self._num_samples * self.sample_rows + 1, self.sample_rows))

    @property
    @override
    def num_coordinates(self) -> int:
        return 2 * self._vocabulary_size


@dataclass(frozen=True)
class ListedPairs:
    """Samples that each have their own negatives.

    Args:
        rows: int32, shape (samples, 2 + negatives), ascending in each sample: the word's row of U, then rows of V.
        contexts: uint8, shape (samples,): which of a sample's rows of V is the context word, from 0.
    """

    rows: torch.Tensor
    contexts: torch.Tensor
    vocabulary_size: int

    def __len__(self) -> int:
        return len(self.rows)

    def split(self, count: int) -> tuple[ListedPairs, ListedPairs]:
        """Return the first `count` samples, and the others."""
        first = ListedPairs(self.rows[:count], self.contexts[:count], self.vocabulary_size)
        return first, ListedPairs(self.rows[count:], self.contexts[count:], self.vocabulary_size)

    def gather(self, samples: torch.Tensor) -> tuple[torch.Tensor, torch.Tensor]:
        """Return the rows of [U; V] that samples touch, and the index of the context word among those of V."""
        return self.rows[samples], self.contexts[samples]

    def build_kernel(self, width: int, dtype: torch.dtype) -> ListedSkipGramKernel:
        """Return the kernel that trains vectors of this length on the samples."""
        return ListedSkipGramKernel(self, width, dtype)


class ListedSkipGramKernel(SkipGramKernel):
    """Skip-gram on samples whose rows are all stored."""

    def __init__(self, pairs: ListedPairs, width: int, dtype: torch.dtype) -> None:
        super().__init__(len(pairs), pairs.rows.shape[1], pairs.vocabulary_size, width, dtype)
        self.rows = pairs.rows
        self.contexts = pairs.contexts
        _ = self.indptr  # built now, so that all workers share it

    @property
    @override
    def indices(self) -> torch.Tensor:
        return self.rows.view(-1)

    @override
    def native(self) -> _Pairs:
        views = (part.numpy() for part in (self.indptr, self.indices, self.contexts, self._number))
        return _Pairs(*views, self.sample_rows, self.block)


class _Pairs(NamedTuple):  # the kernel's data in compiled code; the stubs below describe its last three methods
    indptr: np.ndarray
    indices: np.ndarray
    contexts: np.ndarray
    number: np.ndarray  # an empty array of the dtype in which it computes
    sample_rows: int
    width: int

    def prefetch_data(kernel, sample):
        first = np.uint64(sample) * np.uint64(kernel.sample_rows)
        prefetch(kernel.indices, first)
        prefetch(kernel.indices, first + np.uint64(kernel.sample_rows - 1))
        prefetch(kernel.contexts, np.uint64(sample))

    def locate_sample(kernel, sample):
        return np.uint64(sample) * np.uint64(kernel.sample_rows)

    def find_coordinate(kernel, location, column):
        return kernel.indices[location + np.uint64(column)]

    def find_context(kernel, sample):
        return kernel.contexts[sample]


# Numba cannot call a NamedTuple's methods. So compiled code calls these stubs, and their overloads put the method of
# the kernel's class in their place. A sample's `column` 0 is its word, and the later ones are its *other* words c.
def _locate_sample(kernel, sample):
    """Return what `_find_coordinate` needs to know of a sample, so that it is looked up once for all columns."""
    raise NotImplementedError


def _find_coordinate(kernel, location, column):
    """Return a sample's row of U for column 0, and else one of its rows of V."""
    raise NotImplementedError


def _find_context(kernel, sample):
    """Return which of a sample's rows of V is the context word, from 0."""
    raise NotImplementedError


@overload(_locate_sample, jit_options=INLINE)
def _compile_locate_sample(kernel, sample):
    return kernel.instance_class.locate_sample


@overload(_find_coordinate, jit_options=INLINE)
def _compile_find_coordinate(kernel, location, column):
    return kernel.instance_class.find_coordinate


@overload(_find_context, jit_options=INLINE)
def _compile_find_context(kernel, sample):
    return kernel.instance_class.find_context


@inlined
def _find_row(kernel, location, column):
    """Return the position at which a row of a sample begins; unsigned, which avoids a test for negative ones."""
    return np.uint64(np.uint32(_find_coordinate(kernel, location, column))) * np.uint64(kernel.width)


@inlined
def _view_scratch(kernel, step):
    """Return the worker's scratch memory: `width` numbers for the change of U_w, followed by each g_c."""
    return carray(cast_to_pointer(step.scratch), (kernel.width + kernel.sample_rows,), kernel.number.dtype)


def _prefetch_rows(kernel, weights, sample):
    width = np.uint64(kernel.width)
    location = _locate_sample(kernel, sample)
    for column in range(kernel.sample_rows):
        row = _find_row(kernel, location, column)
        for k in range(np.uint64(0), width, np.uint64(LINE_BYTES // weights.itemsize)):
            prefetch_to_write(weights, row + k)
        prefetch_to_write(weights, row + width - np.uint64(1))


def _prefetch_nothing(kernel, weights, sample):
    pass


def _compute_slopes(kernel, weights, sample, step):  # implements `read`, and leaves each g_c in the scratch memory
    number = kernel.number.dtype.type
    slopes = _view_scratch(kernel, step)[kernel.width :]
    location = _locate_sample(kernel, sample)
    word = _find_row(kernel, location, 0)
    for other in range(kernel.sample_rows - 1):
        row = _find_row(kernel, location, other + 1)
        slopes[other] = dot_rows(weights, word, row, np.uint64(kernel.width), number(0), step)
    for other in range(kernel.sample_rows - 1):
        slopes[other] = number(1) / (number(1) + np.exp(-slopes[other]))
    slopes[_find_context(kernel, sample)] -= number(1)
    return 0.0  # `_descend` does not use its `slope`


def _descend(kernel, weights, sample, slope, step, salt):  # implements `write`: the rows of V first, and then U_w
    number = kernel.number.dtype.type
    width = np.uint64(kernel.width)
    scratch = _view_scratch(kernel, step)
    location = _locate_sample(kernel, sample)
    word = _find_row(kernel, location, 0)
    for k in range(width):  # the change of U_w is summed here
        scratch[k] = 0
    for other in range(kernel.sample_rows - 1):
        scale = number(-step.learning_rate * scratch[kernel.width + other])
        _update_other(weights, word, _find_row(kernel, location, other + 1), width, scale, scratch, step, salt)
    _update_word(weights, word, width, scratch, step, salt)


# For these two stubs, the overloads choose a fast version for an array of floats, or one for any model of numbers.py.
def _update_other(weights, word, row, width, scale, change, step, salt):
    """Add `scale` times a row of V to `change`, and `scale` times the word's row of U to that row."""
    raise NotImplementedError


def _update_word(weights, word, width, change, step, salt):
    """Add `change` to the word's row of U."""
    raise NotImplementedError


def _is_of_floats(weights):
    return isinstance(weights, types.Array) and isinstance(weights.dtype, types.Float)


@overload(_update_other, jit_options=INLINE)
def _compile_update_other(weights, word, row, width, scale, change, step, salt):
    return _update_other_floats if _is_of_floats(weights) else _update_other_any


@overload(_update_word, jit_options=INLINE)
def _compile_update_word(weights, word, width, change, step, salt):
    return _update_word_floats if _is_of_floats(weights) else _update_word_any


def _update_other_any(weights, word, row, width, scale, change, step, salt):
    for k in range(width):
        change[k] += scale * load(weights, row + k, step)
        add(weights, row + k, scale * load(weights, word + k, step), step, salt)


def _update_word_any(weights, word, width, change, step, salt):
    for k in range(width):
        add(weights, word + k, change[k], step, salt)


_update_other_one_by_one = njit(**INLINE)(_update_other_any)  # compiled, so that the fast version can call it
_update_word_one_by_one = njit(**INLINE)(_update_word_any)


def _update_other_floats(weights, word, row, width, scale, change, step, salt):
    if step.atomic:
        _update_other_one_by_one(weights, word, row, width, scale, change, step, salt)
        return
    for k in range(width):  # LLVM vectorises this, but not `load` and `add`
        value = weights[row + k]
        change[k] += scale * value
        weights[row + k] = value + scale * weights[word + k]


def _update_word_floats(weights, word, width, change, step, salt):
    if step.atomic:
        _update_word_one_by_one(weights, word, width, change, step, salt)
        return
    for k in range(width):
        weights[word + k] += change[k]


def define_skip_gram(native: type) -> None:
    """Compile the update for a class of `Kernel.native()`, which has the methods of `_Pairs`."""
    define(native, _prefetch_rows, _compute_slopes, _descend, ask_hot=_prefetch_nothing)


define_skip_gram(_Pairs)
