"""Gives all replicas the changes that any worker's forward pass makes to a parameter.

`Embedding(max_norm=1)` rescales only the rows of a worker's batch. Each element gets the mean of the workers that have
changed it, which here is the value that one pass over the global batch gives it.
"""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager

import torch
import torch.distributed as dist

from harness.state.buffers import checksum


@contextmanager
def share_writes(parameters: Sequence[torch.Tensor]) -> Iterator[None]:
    """Run a block of passes that write to these parameters, and make them equal on all workers afterwards."""
    originals = [parameter.detach().clone() for parameter in parameters]
    yield
    for parameter, original in zip(parameters, originals, strict=True):
        if _differs_between_workers(parameter):  # a write that ignores the batch, such as a clamp, sends no values
            _merge_changes_(parameter.detach(), original)


def _differs_between_workers(parameter: torch.Tensor) -> bool:
    value = checksum(parameter)
    extremes = torch.tensor([value, -value], device=parameter.device)
    dist.all_reduce(extremes, dist.ReduceOp.MAX)
    largest, negated_smallest = extremes.tolist()
    return largest != -negated_smallest


def _merge_changes_(values: torch.Tensor, original: torch.Tensor) -> None:
    is_changed = values != original
    dtype = torch.promote_types(values.dtype, torch.float32)
    sums = torch.stack([values.where(is_changed, 0).to(dtype), is_changed.to(dtype)])
    dist.all_reduce(sums)
    totals, num_writers = sums
    values.copy_(torch.where(num_writers != 0, totals / num_writers, original))
