"""Combines the vectors of workers without a server: each gathers all messages, and applies the rule by itself."""

from collections.abc import Iterator, Sequence
from typing import override

import torch
import torch.distributed as dist

from algorithms.parts.combining.combiner import Combiner
from algorithms.parts.combining.rules import find_combining
from algorithms.parts.compression.averaging import CollectiveAveraging
from algorithms.parts.compression.compressor import Compression
from harness.core.worker import Worker


class CombinedMessages(CollectiveAveraging):
    """Replaces a vector by the result of a rule on all workers' vectors, which are sent as compressed messages.

    Args:
        shapes: the shapes of the tensors that a vector consists of.
    """

    stateful = ("_sender", "_combiner")

    def __init__(
        self,
        combiner: Combiner,
        compression: Compression,
        shapes: Sequence[torch.Size],
        worker: Worker,
        group: dist.ProcessGroup | None,
    ) -> None:
        super().__init__(group)
        self._combiner = combiner
        self._is_plain = compression.is_off  # vectors are then gathered as they are, without `_sender`
        self._sender = compression.require_gathering().make_sender_for(shapes, worker.generator, group)

    @override
    def _run(self, vector: torch.Tensor, async_op: bool) -> Iterator[dist.Work | None]:
        """Gather and combine the vectors. The caller waits for the collective that this yields, and then resumes it."""
        updates = vector.new_empty(dist.get_world_size(self._group), len(vector))  # (workers, parameters)
        if self._is_plain:
            yield dist.all_gather(list(updates), vector, group=self._group, async_op=async_op)
        else:
            message = self._sender.encode(vector)
            messages = [torch.empty_like(message) for _ in range(len(updates))]
            yield dist.all_gather(messages, message, group=self._group, async_op=async_op)
            for update, received in zip(updates, messages, strict=True):
                update.copy_(self._sender.decode(received, vector))
        vector.copy_(self._combiner.combine(updates))


def check_gathering(algorithm: object, num_replicas: int) -> list[str]:
    """Refuse a compression whose messages an algorithm's rule cannot combine, and return the rule's warnings."""
    rule = find_combining(algorithm)
    compression = getattr(algorithm, "compression", None)
    if isinstance(compression, Compression) and not rule.is_mean:
        compression.require_gathering()
    return rule.check(num_replicas) if num_replicas > 1 else []
