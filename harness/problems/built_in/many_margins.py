"""Computes the margins of several linear models in one pass over sparse rows.

A pass over the rows waits for memory, not for arithmetic. So the weights that the models have for a feature are laid
side by side in one cache line, and each nonzero is one vector operation for all models. Sums are taken in the order of
`SparseRows.margins`, whose results these equal to the last bit.
"""

from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import numpy as np
import torch
from llvmlite import ir
from numba import njit, types
from numba.extending import intrinsic

from harness.environment.limits import count_usable_cores
from harness.kernels.native import LINE_BYTES, prefetch
from harness.kernels.sparse_rows import SparseRows

_AHEAD = 32  # a feature's weights are prefetched this many nonzeros before their use
_MOST_THREADS = 4
_SUMS = 4  # independent sums of a row, as in `dot` of harness/kernels/sparse_rows.py


def count_lanes(dtype: torch.dtype) -> int:
    """Return the number of models that one pass takes. Each has a lane, which is one number of a cache line."""
    return LINE_BYTES // dtype.itemsize


def compute_margins(sets: Sequence[SparseRows], models: Sequence[torch.Tensor]) -> list[torch.Tensor]:
    """Return x_i . w for each set of rows, shape (models, samples).

    Args:
        models: at most `count_lanes` vectors of the rows' dtype, shape (features,).
    """
    dtype = sets[0].values.dtype
    table = torch.zeros(sets[0].num_features, count_lanes(dtype), dtype=dtype)  # (features, lanes)
    table[:, : len(models)] = torch.stack(list(models)).T
    margins = [table.new_empty(len(models), len(rows)) for rows in sets]
    threads = min(_MOST_THREADS, count_usable_cores())

    def fill_share(thread: int) -> None:
        sums = table.new_empty(_SUMS, count_lanes(dtype))
        for rows, out in zip(sets, margins, strict=True):
            arrays = (tensor.numpy() for tensor in (rows.indptr, rows.indices, rows.values, table, sums, out))
            _fill_margins(len(rows) * thread // threads, len(rows) * (thread + 1) // threads, *arrays)

    with ThreadPoolExecutor(threads) as pool:  # the workers pause during an evaluation, so their cores are free
        list(pool.map(fill_share, range(threads)))
    return margins


@intrinsic
def _add_line(typing_context: Any, sums: Any, number: Any, table: Any, feature: Any, value: Any) -> Any:
    """Compute sums[number] += value * table[feature] on rows of one cache line, which numba would not vectorise."""

    def generate(context: Any, builder: Any, signature: Any, arguments: Any) -> Any:
        # This emits LLVM code. `arguments` has the values of a call: 0 sums, 1 number, 2 table, 3 feature, 4 value.
        itemsize = value.bitwidth // 8
        line = ir.VectorType(context.get_value_type(value), LINE_BYTES // itemsize)  # a row, as one SIMD vector

        def find_line(place: int) -> Any:  # the address of sums[number] for place 0, and of table[feature] for 2
            data = context.make_array(signature.args[place])(context, builder, arguments[place]).data
            row = context.cast(builder, arguments[place + 1], signature.args[place + 1], types.intp)
            return builder.gep(builder.bitcast(data, line.as_pointer()), [row])

        # LLVM's idiom for a vector full of `value`: put it into lane 0, and shuffle with a mask of zeros (`None`).
        first = builder.insert_element(line(None), arguments[4], ir.IntType(32)(0))
        factors = builder.shuffle_vector(first, first, ir.VectorType(ir.IntType(32), line.count)(None))
        products = builder.fmul(factors, builder.load(find_line(2), align=itemsize))
        total = builder.fadd(builder.load(find_line(0), align=itemsize), products)
        builder.store(total, find_line(0), align=itemsize)
        return context.get_dummy_value()

    return types.void(sums, number, table, feature, value), generate


@njit(nogil=True, cache=True)
def _fill_margins(
    begin: int, end: int, indptr: Any, indices: Any, values: Any, table: Any, sums: Any, out: Any
) -> None:
    """Write the margins of rows begin .. end - 1 to `out`, shape (models, samples). `sums` is scratch memory."""
    for row in range(begin, end):
        for number in range(_SUMS):
            for lane in range(sums.shape[1]):
                sums[number, lane] = 0
        start = indptr[row]
        whole = indptr[row + 1] - (indptr[row + 1] - start) % _SUMS  # the end of the last full group of nonzeros
        for first in range(start, whole, _SUMS):
            for number in range(_SUMS):
                position = np.uint64(first + number)  # an unsigned index spares numba's test for a negative one
                prefetch(table, indices[np.uint64(min(first + number + _AHEAD, len(indices) - 1))] * table.shape[1])
                _add_line(sums, number, table, indices[position], values[position])
        for rest in range(whole, indptr[row + 1]):
            _add_line(sums, 0, table, indices[rest], values[rest])
        for lane in range(len(out)):
            out[lane, row] = (sums[0, lane] + sums[1, lane]) + (sums[2, lane] + sums[3, lane])
