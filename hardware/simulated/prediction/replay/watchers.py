"""Supports dispatch modes and hooks that watch a forward pass. Most must see each operator, so no block is replayed.

One kind need not: a dispatch mode with a `weakref.WeakSet` named `storages`, in which it collects what operators
allocate (algorithms/parts/step/footprint.py). It gets one storage for all that a replayed block keeps.
"""

import weakref

import torch

_OWN_MODES = 2  # fake tensors, and the meter


def must_see_operators() -> bool:
    """Return whether something wants to see each operator, or each tensor that autograd saves."""
    if torch._C._autograd._top_saved_tensors_default_hooks(True) is not None:
        return True
    return torch._C._len_torch_dispatch_stack() > _OWN_MODES + (collected() is not None)


def collected() -> weakref.WeakSet | None:
    """Return the storages of the innermost mode, if it collects them."""
    storages = getattr(torch._C._get_dispatch_stack_at(torch._C._len_torch_dispatch_stack() - 1), "storages", None)
    return storages if isinstance(storages, weakref.WeakSet) else None


def collected_bytes() -> int:
    """Return the bytes of the storages that the innermost mode has collected; 0 if it collects none."""
    return sum(storage.nbytes() for storage in collected() or ())


def collect(output: torch.Tensor, kept_bytes: int) -> torch.UntypedStorage | None:
    """Show a collecting mode the output of a replayed block, and return a storage that stands for what it keeps."""
    if (storages := collected()) is None:
        return None
    stand_in = torch.UntypedStorage(kept_bytes, device="meta")
    storages.update([output.untyped_storage(), stand_in])
    return stand_in
