"""Sums many vectors in float32, since a 16-bit sum loses terms that are a few hundred times smaller than itself."""

import torch

FEW = 2  # with at most this many neighbours, as in a ring, vectors are summed in their own dtype


def find_sum_dtype(dtype: torch.dtype) -> torch.dtype:
    """Return the dtype in which values are summed: float32 for half precision, else their own."""
    return torch.float32 if dtype.itemsize < 4 else dtype


def upcast_for_sum(tensor: torch.Tensor) -> torch.Tensor:
    """Return a float32 copy of a half-precision tensor to accumulate into, or any other tensor itself."""
    return tensor.float() if tensor.is_floating_point() and tensor.itemsize < 4 else tensor


def round_into_(tensor: torch.Tensor, total: torch.Tensor) -> None:
    """Copy `total`, the result of `upcast_for_sum(tensor)`, back into the tensor."""
    if total.dtype != tensor.dtype:
        tensor.copy_(total)
