"""Shows tensors as bytes, and reduces such bytes.

An operation may go on in any thread, and in the midst of any other operation. So it works on a tensor's memory, as gloo
does: autograd, inference mode and dispatch modes see nothing of it.
"""

import ctypes
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import cache
from typing import Any, cast

import numpy as np
import torch

# Gloo has these dtypes too. It refuses most others, and a program should not depend on the transport.
_FLOATS = {torch.float32: np.float32, torch.float64: np.float64, torch.float16: None, torch.bfloat16: None}
_INTEGERS = {torch.int8: np.int8, torch.uint8: np.uint8, torch.int32: np.int32, torch.int64: np.int64, torch.bool: bool}
DTYPES: dict[torch.dtype, Any] = {**_FLOATS, **_INTEGERS}  # numpy's dtype; None if numpy lacks it or is slow with it
_ARITHMETIC = {"SUM": "add", "PRODUCT": "multiply", "MIN": "minimum", "MAX": "maximum"}  # names in numpy and torch
_FOR_FLOATS = _ARITHMETIC | {"AVG": "add"}
_FOR_INTEGERS = _ARITHMETIC | {"BAND": "bitwise_and", "BOR": "bitwise_or", "BXOR": "bitwise_xor"}
MANY_TERMS = 5  # from this number on, one call that reduces all terms is faster than a call for each
# Making a ctypes array type is slow. So there is one type, larger than any tensor, and each view is cut to its size.
_Memory = ctypes.c_char * (1 << 46)


def view_address(address: int, size_bytes: int, owner: object = None) -> memoryview:
    """Return the memory at an address. The view keeps `owner` alive."""
    memory: Any = _Memory.from_address(address)
    memory.owner = owner
    return memoryview(memory).cast("B")[:size_bytes]


class Buffers:
    """Gives one collective the elements of its tensors in row-major order, whatever their strides are."""

    def __init__(self) -> None:
        self._copies: list[tuple[np.ndarray, np.ndarray]] = []  # a strided output's memory, and its contiguous copy

    def open(self, tensor: torch.Tensor, is_written: bool = False) -> memoryview:
        """Return the bytes of a tensor, or of a contiguous copy, which `write_back` copies back if `is_written`."""
        if tensor.is_contiguous():
            return view_address(tensor.data_ptr(), tensor.nbytes, tensor)
        strides = [stride * tensor.itemsize for stride in tensor.stride()]
        last_offset = sum((size - 1) * stride for size, stride in zip(tensor.shape, strides, strict=True))
        memory = view_address(tensor.data_ptr(), last_offset + tensor.itemsize, tensor)
        any_dtype = f"u{tensor.itemsize}"  # the elements are only copied, so unsigned integers of their size will do
        strided: np.ndarray = np.ndarray(tensor.shape, any_dtype, memory, strides=strides)
        copy = strided.copy()
        if is_written:
            self._copies.append((strided, copy))
        return copy.data.cast("B")

    def write_back(self) -> None:
        """Copy the results into the tensors that are not contiguous."""
        for strided, copy in self._copies:
            strided[...] = copy


@dataclass(frozen=True, eq=False)
class TypedReduction:
    """A reduce operator for one dtype.

    Args:
        name: the operator and the dtype, for errors.
        combine: the function of numpy or torch that combines two arrays.
        is_mean: whether the result is divided by the number of terms.
    """

    name: str
    dtype: torch.dtype
    combine: Callable[..., Any]
    is_mean: bool

    def reduce(self, terms: Sequence[memoryview], result: memoryview) -> None:
        """Combine terms in order. The first step overwrites `result`, so only the first two may share its memory."""
        dtype = DTYPES[self.dtype]
        if len(terms) == 1 or not result:  # one term, or empty data: there is nothing to combine
            result[:] = terms[0]
        elif dtype is None:  # torch does the arithmetic of this dtype, unseen by dispatch modes
            with torch._C._DisableTorchDispatch(), torch._C.DisableTorchFunction():
                self.fold(*[torch.frombuffer(view, dtype=self.dtype) for view in (result, *terms)])
        else:
            self.fold(*[np.frombuffer(view, dtype) for view in (result, *terms)])

    def reduce_rows(self, rows: np.ndarray, result: memoryview) -> None:
        """Combine the rows of an array of bytes from the first to the last, into other memory."""
        dtype = DTYPES[self.dtype]
        if len(rows) < MANY_TERMS or dtype is None or not result:
            self.reduce([row.data for row in rows], result)
        else:
            self.fold_rows(np.frombuffer(result, dtype), rows.view(dtype))

    @np.errstate(all="ignore")
    def fold_rows(self, result: np.ndarray, rows: np.ndarray) -> None:
        """Compute the same bits as `fold(result, *rows)` in one call of numpy."""
        combine = cast("np.ufunc", self.combine)
        if len(result) == 1:  # numpy's `reduce` would add up a single column in pairs, which rounds differently
            result[:] = combine.accumulate(rows, dtype=result.dtype)[-1]
        else:  # `initial=None` starts from the first row; a start from 0.0 would turn a sum of -0.0 into 0.0
            combine.reduce(rows, dtype=result.dtype, out=result, initial=None)
        if self.is_mean:
            result /= len(rows)

    @np.errstate(all="ignore")
    def fold(self, result: Any, total: Any, *others: Any) -> None:
        """Combine `total` with `others` in order, into `result`. All are arrays of numpy, or all tensors of torch."""
        for term in others:
            total = self.combine(total, term, out=result)
        if self.is_mean:
            result /= 1 + len(others)


@cache
def find_reduction(operator: Any, dtype: torch.dtype) -> TypedReduction | None:
    """Return the reduction for a member of `ReduceOp.RedOpType`; None if there is none for this dtype."""
    function = (_FOR_FLOATS if dtype in _FLOATS else _FOR_INTEGERS).get(operator.name)
    if function is None or dtype not in DTYPES:
        return None
    library = torch if DTYPES[dtype] is None else np
    return TypedReduction(f"{operator.name} of {dtype}", dtype, getattr(library, function), operator.name == "AVG")
