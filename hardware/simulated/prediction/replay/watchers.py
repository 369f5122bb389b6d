"""Supports dispatch modes and hooks that watch a forward pass. Most must see each operator, so no block is replayed.

The exception is a *collecting* mode, which measures activations (algorithms/parts/step/footprint.py). It adds what
operators allocate to a `weakref.WeakSet` named `storages`. For a replayed block, one stand-in storage is added there.
"""

import weakref

import torch

_SIMULATOR_MODES = 2  # the dispatch modes that are always on: fake tensors, and the meter that times operators


def must_see_operators() -> bool:
    """Return whether something wants to see each operator, or each tensor that autograd saves."""
    if torch._C._autograd._top_saved_tensors_default_hooks(True) is not None:
        return True
    harmless_modes = _SIMULATOR_MODES if collected() is None else _SIMULATOR_MODES + 1
    return torch._C._len_torch_dispatch_stack() > harmless_modes


def collected() -> weakref.WeakSet | None:
    """Return the storages of the innermost mode, if it collects them."""
    storages = getattr(torch._C._get_dispatch_stack_at(torch._C._len_torch_dispatch_stack() - 1), "storages", None)
    return storages if isinstance(storages, weakref.WeakSet) else None


def collected_bytes() -> int:
    """Return the bytes of the storages that the innermost mode has collected; 0 if it collects none."""
    return sum(storage.nbytes() for storage in collected() or ())


def collect(output: torch.Tensor, kept_bytes: int) -> torch.UntypedStorage | None:
    """Show a collecting mode a replayed block's output, and return the storage that stands for its activations."""
    if (storages := collected()) is None:
        return None
    stand_in = torch.UntypedStorage(kept_bytes, device="meta")
    storages.update([output.untyped_storage(), stand_in])
    return stand_in
