"""Find the blocks of a `flex_attention` mask that is too large to compute, since they decide the time of attention.

The mask is evaluated on a grid of positions in each block, its corners included. That is exact for causal masks,
sliding windows and packed causal documents.
"""

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import wraps
from typing import Any

import torch
from torch.nn.attention import flex_attention

from hardware.launcher.simulated.fake import values
from hardware.launcher.simulated.fake.reads import Reads
from harness.environment.patching import patch
from harness.signatures import read_signature

_GRID = 4  # positions along each side of a block
_SAMPLED = "_twinclock_sampled"  # marks a storage whose block list was filled in from such a grid


def sample(reads: Reads) -> None:
    """Let `create_block_mask` sample the blocks of masks without values, for good. Its virtual time is unchanged."""
    create = flex_attention.create_block_mask

    @wraps(create)
    def create_and_sample(*arguments: Any, **options: Any) -> flex_attention.BlockMask:
        mask = create(*arguments, **options)
        if values.state(mask.kv_num_blocks) != values.TRUE:  # `--fake` has skipped the operators that list the blocks
            reads.note(f"a block mask from {_GRID} x {_GRID} positions of each block")
            bound = read_signature(create).bind(*arguments, **options).arguments
            with ThreadPoolExecutor(1) as thread:  # outside the main thread, operators have values and cost no time
                thread.submit(_list_blocks, mask, create, bound).result()
        return mask

    patch(flex_attention, "create_block_mask", create_and_sample)


def is_made_up(listed: torch.Tensor) -> bool:
    """Return whether a tensor of a `BlockMask` has neither true nor sampled values."""
    return values.state(listed) != values.TRUE and not hasattr(listed.untyped_storage(), _SAMPLED)


def _list_blocks(mask: flex_attention.BlockMask, create: Callable[..., Any], arguments: dict[str, Any]) -> None:
    """Fill the block lists of `mask` from a small mask that has only `_GRID` x `_GRID` positions of each block."""
    device = mask.kv_num_blocks.device
    rows = _choose_positions(mask.seq_lengths[0], mask.BLOCK_SIZE[0], device)
    columns = _choose_positions(mask.seq_lengths[1], mask.BLOCK_SIZE[1], device)
    smaller = {"Q_LEN": len(rows), "KV_LEN": len(columns), "BLOCK_SIZE": _GRID, "device": device, "_compile": False}
    smaller["mask_mod"] = lambda batch, head, query, key: mask.mask_mod(batch, head, rows[query], columns[key])
    for name, block_list in vars(create(**arguments | smaller)).items():  # both masks have the same number of blocks
        if isinstance(block_list, torch.Tensor):
            values.written(getattr(mask, name).data.copy_(block_list))
            setattr(getattr(mask, name).untyped_storage(), _SAMPLED, True)


def _choose_positions(length: int, block: int, device: torch.device) -> torch.Tensor:
    offsets = torch.arange(_GRID, device=device) * (block - 1) // (_GRID - 1)  # in a block of 128: 0, 42, 84 and 127
    return (torch.arange(0, length, block, device=device)[:, None] + offsets).flatten().clamp(max=length - 1)
