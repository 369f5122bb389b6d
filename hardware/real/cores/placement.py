"""Places a tensor's pages on NUMA nodes by system calls, and checks on which nodes the pages really are.

    first_touch   a page lies on the node of the worker that first writes it (the kernel's default)
    interleave    pages in turn over the nodes
    bind:<node>   every page on one node

A policy is "proved" by asking the kernel where the pages are. If a call fails, the result is "unproved: <reason>".

libnuma is not needed: `mbind` and `move_pages` are called by number (linux/mempolicy.h, mbind(2), move_pages(2)).
"""

import ctypes
import mmap
import os
import platform
from collections import Counter
from collections.abc import Sequence
from contextlib import suppress
from math import ceil, prod

import numpy as np
import torch

from harness.environment.system import is_linux
from harness.kernels.pages import HUGE_BYTES

MBIND = {"x86_64": 237, "aarch64": 235}  # the number of each system call, by architecture
MOVE_PAGES = {"x86_64": 279, "aarch64": 239}
MPOL_BIND = 2
MPOL_INTERLEAVE = 3
MASK_BITS = 1024  # the number of NUMA nodes that a policy mask can name

_libc = ctypes.CDLL(None, use_errno=True)


def allocate(shape: Sequence[int], dtype: torch.dtype, policy: str, nodes: Sequence[int]) -> tuple[torch.Tensor, str]:
    """Allocate a tensor in untouched anonymous memory. Return it with the result of `apply_policy`."""
    size_bytes = max(prod(shape) * dtype.itemsize, 1)
    # Use huge pages (2 MiB) from 64 KiB on, except to interleave: a tensor has too few of them to be spread evenly.
    is_huge = size_bytes >= HUGE_BYTES // 32 and policy != "interleave"
    if is_huge:
        size_bytes = ceil(size_bytes / HUGE_BYTES) * HUGE_BYTES
    pages = mmap.mmap(-1, size_bytes, flags=mmap.MAP_PRIVATE | mmap.MAP_ANONYMOUS)
    if is_huge and hasattr(mmap, "MADV_HUGEPAGE"):
        with suppress(OSError):  # this system has no huge pages
            pages.madvise(mmap.MADV_HUGEPAGE)
    tensor = tensor_over(pages, shape, dtype)
    return tensor, apply_policy(tensor, policy, nodes)


def tensor_over(pages: mmap.mmap, shape: Sequence[int], dtype: torch.dtype, offset: int = 0) -> torch.Tensor:
    """Return a tensor backed by mapped memory, which stays mapped while the tensor lives."""
    count = prod(shape)
    if count == 0:
        return torch.empty(tuple(shape), dtype=dtype)
    return torch.frombuffer(pages, dtype=dtype, count=count, offset=offset).view(tuple(shape))


def apply_policy(tensor: torch.Tensor, policy: str, nodes: Sequence[int]) -> str:
    """Set the NUMA policy of a tensor's pages. The tensor must be page-aligned and not yet touched.

    Args:
        policy: first_touch, interleave or bind; bind:<node>,<node> lets the kernel choose between several nodes.
        nodes: the nodes over which to interleave.

    Returns:
        the policy, or "unproved: <reason>" if the kernel does not allow it.
    """
    if policy == "first_touch" or tensor.numel() == 0:
        return policy
    number = MBIND.get(_name_architecture())
    if number is None:
        return f"unproved: mbind is not known on {_name_architecture()}"
    mode = MPOL_INTERLEAVE
    if policy != "interleave":
        mode = MPOL_BIND
        nodes = [int(node) for node in policy.removeprefix("bind:").split(",")]
    mask = np.zeros(MASK_BITS // 64, dtype=np.uint64)  # one bit for each node
    for node in nodes:
        mask[node // 64] |= np.uint64(1 << (node % 64))
    length = ceil(tensor.nbytes / mmap.PAGESIZE) * mmap.PAGESIZE
    # This is mbind(addr, len, mode, nodemask, maxnode, flags). It reads only maxnode - 1 bits (mbind(2), BUGS).
    refusal = _call_kernel(number, tensor.data_ptr(), length, mode, mask.ctypes.data, MASK_BITS + 1, 0)
    return refusal or policy


def explain_placement_refusal(nodes: Sequence[int]) -> str:
    """Try to place a page on these NUMA nodes. Return why the system refuses that, or "" if it does not."""
    _, applied = allocate((1,), torch.uint8, "interleave", nodes)
    if applied == "interleave":
        return ""
    reason = applied.removeprefix("unproved: ")
    return f"mbind fails here ({reason}), as it does in Docker without --cap-add SYS_NICE"


def prove(tensor: torch.Tensor) -> dict[str, int] | str:
    """Ask the kernel on which NUMA node each page of a tensor is.

    Returns:
        the number of pages by node, such as {"0": 12, "1": 12}, with untouched pages under "untouched"; or "unproved:
        <reason>".
    """
    number = MOVE_PAGES.get(_name_architecture())
    if number is None:
        return f"unproved: move_pages is not known on {_name_architecture()}"
    first_page = tensor.data_ptr() // mmap.PAGESIZE * mmap.PAGESIZE
    pages = np.arange(first_page, tensor.data_ptr() + tensor.nbytes, mmap.PAGESIZE, dtype=np.uint64)  # their addresses
    status = np.full(len(pages), -1, dtype=np.int32)  # receives each page's node, or a negative number if it has none
    # This is move_pages(pid, count, pages, nodes, status, flags). Without target nodes it only reports, and moves none.
    refusal = _call_kernel(number, 0, len(pages), pages.ctypes.data, None, status.ctypes.data, 0)
    if refusal:
        return refusal
    pages_by_node = sorted(Counter(status.tolist()).items())
    return {str(node) if node >= 0 else "untouched": count for node, count in pages_by_node}


def _name_architecture() -> str:
    """Return the key into `MBIND` and `MOVE_PAGES`. Outside Linux it matches none, since the numbers are Linux's."""
    return platform.machine() if is_linux() else "other systems than Linux"


def _call_kernel(number: int, *arguments: int | None) -> str:
    """Make the system call with this number. Return "" if it succeeds, and otherwise "unproved: <reason>"."""
    words = (ctypes.c_void_p(argument) for argument in arguments)
    if _libc.syscall(ctypes.c_long(number), *words) == 0:
        return ""
    return f"unproved: {os.strerror(ctypes.get_errno())}"
