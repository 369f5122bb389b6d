"""Averages compressed vectors over all workers, in place. The result is the same on every worker to the last bit.

Linear messages are all-reduced. Others are all-gathered, and every worker decodes all of them.
The payload of P workers is P messages either way, but with all-gather the traffic on each link grows with P.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from typing import TYPE_CHECKING

import torch
import torch.distributed as dist
from typing_extensions import override

from algorithms.parts.compression.error_feedback import Sender
from harness.state.stateful import Stateful

if TYPE_CHECKING:
    from algorithms.parts.compression.compressor import Compressor


class Averaging(ABC):
    """Averages a sequence of vectors across workers, each of which has an instance."""

    @abstractmethod
    def average_(self, vector: torch.Tensor) -> None:
        """Replace the vector by the mean over all workers. All of them call it.

        Args:
            vector: shape (parameters,).
        """


class WholeMean(Averaging, Stateful):
    """Averages uncompressed vectors by all-reduce.

    Args:
        group: the workers that average; None for all.
    """

    def __init__(self, group: dist.ProcessGroup | None = None) -> None:
        self._group = group

    @override
    def average_(self, vector: torch.Tensor) -> None:
        dist.all_reduce(vector, group=self._group)
        vector /= dist.get_world_size(self._group)


class MeanInHalf(Averaging, Stateful):
    """Averages vectors in half precision, in which they are summed as well.

    Args:
        dtype: the dtype of the messages and their sum.
    """

    stateful = ("_sender",)

    def __init__(self, sender: Sender, dtype: torch.dtype) -> None:
        self._sender, self._dtype = sender, dtype

    @override
    def average_(self, vector: torch.Tensor) -> None:
        total = self._sender.encode(vector).view(self._dtype)
        dist.all_reduce(total)
        vector.copy_(total)
        vector /= dist.get_world_size()


class MeanOfMessages(Averaging, Stateful):
    """All-gathers the compressed messages, then decodes and averages them on each worker."""

    stateful = ("_sender",)

    def __init__(self, compressor: Compressor, sender: Sender) -> None:
        self._compressor, self._sender = compressor, sender

    @override
    def average_(self, vector: torch.Tensor) -> None:
        message = self._sender.encode(vector)
        messages = [torch.empty_like(message) for _ in range(dist.get_world_size())]
        dist.all_gather(messages, message)
        vector.zero_()
        for each in messages:
            vector += self._compressor.decode(each, vector)
        vector /= len(messages)
