"""The route of a point-to-point message between GPUs, which real and simulated process groups choose in the same way.

NCCL has no tags and no receive from any rank, and it deadlocks unless both ranks issue their messages in one order. So
a message goes over NCCL ("directly") only if it has the default tag 0, and the algorithm promises that order for the
two ranks (`Preflight.direct_pairs`). All other messages are copied to the host and sent over gloo.
"""

from collections.abc import Collection, Sequence
from functools import cache, wraps

import torch
import torch.distributed as dist

from hardware.python_groups import replace_everywhere
from harness.errors import UserError

Pairs = Collection[tuple[int, int]]  # pairs of global ranks, in either order


class Routes:
    """Chooses the routes of one rank's messages in one group.

    Args:
        pairs: the ranks whose messages go over NCCL.
        ranks: the global ranks of the group.
        rank: this rank, in the group.

    Attributes:
        direct_peers: the ranks in the group that this one reaches over NCCL, in increasing order.
    """

    def __init__(self, pairs: Pairs, ranks: Sequence[int], rank: int) -> None:
        global_rank = ranks[rank]
        self.direct_peers: list[int] = []
        if pairs:
            for peer, global_peer in enumerate(ranks):
                if (global_rank, global_peer) in pairs or (global_peer, global_rank) in pairs:
                    self.direct_peers.append(peer)

    def is_direct(self, peer: int | None, tag: int) -> bool:
        """Return whether a message goes over NCCL; `peer` is None for a receive from any rank.

        Raises:
            UserError: if a receive from any rank would miss messages that come over NCCL.
        """
        if peer is None and tag == 0 and self.direct_peers:
            raise UserError(
                "a receive from any rank cannot get the messages of Preflight.direct_pairs, which go over NCCL: name "
                "the sender, or give the message a tag other than 0"
            )
        return tag == 0 and peer in self.direct_peers


def begin(operation: dist.P2POp) -> dist.Work:
    """Begin one send or receive of a batch.

    A plain tensor goes straight to the group, since `P2POp` has made the checks that `isend` and `irecv` would repeat.
    Subclasses and complex tensors go through those two functions, which treat them specially.
    """
    if type(operation.tensor) is torch.Tensor and not operation.tensor.is_complex():
        method = operation.group.recv if operation.op is dist.irecv else operation.group.send
        return method([operation.tensor], operation.group_peer, operation.tag)
    work = operation.op(operation.tensor, operation.peer, operation.group, operation.tag)
    assert work is not None  # None only for a rank outside the group
    return work


@cache
def hand_batches_to_groups() -> None:
    """Let `batch_isend_irecv` call a group's `batch` method, if the group has one. Other groups see no change.

    For a group that is written in Python, torch 2.13 begins the messages one by one, which deadlocks over NCCL. Later
    versions drop their handles, which loses the messages that go through the host.
    """
    original = dist.batch_isend_irecv

    @wraps(original)
    def batch_isend_irecv(p2p_op_list: list[dist.P2POp]) -> list[dist.Work]:
        operations = p2p_op_list if isinstance(p2p_op_list, list) else []
        groups = {getattr(operation, "group", None) for operation in operations}
        if len(groups) != 1:  # the argument is invalid, and torch's own function raises the error
            return original(p2p_op_list)
        batch = getattr(groups.pop(), "batch", original)
        return batch(p2p_op_list)

    replace_everywhere(original, batch_isend_irecv)
