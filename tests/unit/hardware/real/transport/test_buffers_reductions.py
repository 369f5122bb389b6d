"""Reducing the terms of many ranks in one call gives the bits of reducing them one after the other."""

import pytest
import torch
from torch.distributed import ReduceOp

from hardware.real.transport.buffers import DTYPES, find_reduction

OPERATORS = (ReduceOp.SUM, ReduceOp.AVG, ReduceOp.PRODUCT, ReduceOp.MIN, ReduceOp.MAX, ReduceOp.BAND, ReduceOp.BXOR)


@pytest.mark.parametrize("dtype", DTYPES, ids=str)
@pytest.mark.parametrize("num_ranks", [1, 5, 32])
def test_rows_are_reduced_in_the_order_of_the_ranks(dtype, num_ranks):
    values = 3 * torch.randn(num_ranks, 10_000, dtype=torch.float64, generator=torch.Generator().manual_seed(0))
    values[:, 2] = -0.0
    table = values.to(dtype).view(torch.uint8).numpy()
    for reduction in filter(None, [find_reduction(operator, dtype) for operator in OPERATORS]):
        for length in (0, 1, 2, 3, 17, 9000):
            rows = table[:, : length * dtype.itemsize]
            expected = bytearray(rows.shape[1])
            result = bytearray(rows.shape[1])
            reduction.reduce([row.data for row in rows], memoryview(expected))
            reduction.reduce_rows(rows, memoryview(result))
            assert result == expected, (reduction.name, length)
