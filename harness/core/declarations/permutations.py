"""A collective in which each rank sends one tensor to one other rank, as around a ring.

It is an all-to-all in which each rank has one non-empty split. A simulated group receives the whole pattern, so that
the simulator can time and replay the collective without simulating all ranks.
"""

from typing import NamedTuple, cast

import torch
import torch.distributed as dist


class Arrival(NamedTuple):
    """A tensor that is being received, and the one that is being sent meanwhile."""

    tensor: torch.Tensor
    sent: torch.Tensor
    work: dist.Work

    def wait(self) -> torch.Tensor:
        """Return the tensor once it has arrived."""
        self.work.wait()
        return self.tensor


def permute(tensor: torch.Tensor, targets: tuple[int, ...], group: dist.ProcessGroup) -> Arrival:
    """Begin to send a contiguous tensor, and to receive one of the same shape.

    Args:
        targets: the destination of each rank of the group. All ranks pass the same tuple.
    """
    received = torch.empty_like(tensor)
    rank = group.rank()
    if hasattr(group, "permute"):  # a simulated group
        return Arrival(received, tensor, group.permute(received, tensor, targets))
    receive_sizes = [len(tensor) if target == rank else 0 for target in targets]
    send_sizes = [len(tensor) if other == targets[rank] else 0 for other in range(len(targets))]
    work = dist.all_to_all_single(received, tensor, receive_sizes, send_sizes, group, async_op=True)
    return Arrival(received, tensor, cast(dist.Work, work))
