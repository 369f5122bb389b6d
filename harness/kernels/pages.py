"""Huge pages: 2 MiB of memory for which the processor has to look up one address instead of 512."""

import ctypes

import torch

from harness.environment.system import is_linux

HUGE_BYTES = 1 << 21
MADV_HUGEPAGE, MADV_COLLAPSE = 14, 25  # madvise(2); the second exists since Linux 6.1

_libc = ctypes.CDLL(None)


def use_huge_pages(*tensors: torch.Tensor) -> None:
    """Put large tensors on huge pages where the system has them, so that reading random places of them is faster.

    On a system without them, nothing changes.
    """
    for tensor in tensors:
        if tensor.device.type != "cpu" or not is_linux():
            continue
        start = (tensor.data_ptr() + HUGE_BYTES - 1) // HUGE_BYTES * HUGE_BYTES  # the first whole page in the tensor
        length = (tensor.data_ptr() + tensor.nbytes - start) // HUGE_BYTES * HUGE_BYTES
        if length > 0:
            for advice in (MADV_HUGEPAGE, MADV_COLLAPSE):
                _libc.madvise(ctypes.c_void_p(start), ctypes.c_size_t(length), advice)
