"""Copies of tensors that share their memory until one of them is written to, by torch's copy-on-write storages."""

from contextlib import suppress

import torch

from harness.environment.torch_private import _lazy_clone, _storage_Use_Count


def is_ordinary(value: object) -> bool:
    """Return whether a value is a dense tensor or parameter with values, and of no subclass."""
    if not isinstance(value, torch.Tensor) or type(value) not in (torch.Tensor, torch.nn.Parameter):
        return False
    return value.layout == torch.strided and not (value.is_meta or value.is_nested or value.is_quantized)


def has_views(tensor: torch.Tensor) -> bool:
    """Return whether another tensor, or the result of `numpy()`, uses the memory of a tensor."""
    return _storage_Use_Count(tensor.untyped_storage()._cdata) > 2  # the tensor, and the storage's Python object


def copy_lazily(tensor: torch.Tensor) -> torch.Tensor | None:
    """Return a copy that takes no memory until it or the original is written to; None if the tensor allows none.

    >>> original = torch.zeros(2)
    >>> copy_lazily(original).add_(1), original
    (tensor([1., 1.]), tensor([0., 0.]))
    """
    # A storage is not resizable if NumPy or a file has its memory too. Torch would not notice their writes.
    if is_ordinary(tensor) and tensor.is_cpu and tensor.untyped_storage().resizable():
        with suppress(RuntimeError):  # shared memory is refused
            return _lazy_clone(tensor.detach())
    return None
