"""Averages compressed vectors over a group of workers, in place. All workers get bitwise equal results.

Linear messages are all-reduced. Others are all-gathered, and every worker decodes all of them.
The payload of P workers is P messages either way, but with all-gather the traffic on each link grows with P.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator
from typing import override

import torch
import torch.distributed as dist

from algorithms.parts.compression.error_feedback import Sender
from algorithms.parts.sums import round_into_, upcast_for_sum
from harness.core.declarations.inner_work import inner_work
from harness.state.stateful import Stateful
lazy from algorithms.parts.compression.compressor import Compressor


class Averaging(ABC):
    """Averages a sequence of vectors across the workers of a group, each of which has an instance."""

    @abstractmethod
    def average_(self, vector: torch.Tensor) -> None:
        """Replace the vector, shape (parameters,), by its mean over the workers. All of them must call this."""

    def begin(self, vector: torch.Tensor) -> Callable[[], None]:
        """Start `average_`, and return a function that waits for it and leaves the mean in the vector.

        Do not touch the vector in between. An instance has one average in flight at a time; several instances may have
        one each, if all workers begin and finish them in the same order. The default implementation blocks.
        """
        self.average_(vector)
        return lambda: None


class CollectiveAveraging(Averaging, Stateful):
    """An averaging that is written once, as a generator, so that blocking and background calls compute the same."""

    def __init__(self, group: dist.ProcessGroup | None = None) -> None:
        self._group = group  # the workers that average; None for all

    @abstractmethod
    def _run(self, vector: torch.Tensor, async_op: bool) -> Iterator[dist.Work | None]:
        """Average the vector in place. Yield the result of the first collective, which the caller waits for."""

    @override
    @inner_work
    def average_(self, vector: torch.Tensor) -> None:
        if vector.numel():
            for _ in self._run(vector, async_op=False):
                pass

    @override
    def begin(self, vector: torch.Tensor) -> Callable[[], None]:
        if not vector.numel() or type(self).average_ is not CollectiveAveraging.average_:
            return super().begin(vector)  # this blocks, and calls a subclass's own `average_`
        steps = self._run(vector, async_op=True)
        work = next(steps)  # runs `_run` until it has started its first collective

        def finish() -> None:
            if work is not None:
                work.wait()
            next(steps, None)  # runs the rest of `_run`

        return finish


class WholeMean(CollectiveAveraging):
    """Averages uncompressed vectors by all-reduce."""

    @override
    def _run(self, vector: torch.Tensor, async_op: bool) -> Iterator[dist.Work | None]:
        yield dist.all_reduce(vector, group=self._group, async_op=async_op)
        vector /= dist.get_world_size(self._group)


class MeanInHalf(CollectiveAveraging):
    """Averages vectors in half precision: both the messages and their sum have `dtype`."""

    stateful = ("_sender",)

    def __init__(self, sender: Sender, dtype: torch.dtype, group: dist.ProcessGroup | None = None) -> None:
        super().__init__(group)
        self._sender = sender
        self._dtype = dtype

    @override
    def _run(self, vector: torch.Tensor, async_op: bool) -> Iterator[dist.Work | None]:
        total = self._sender.encode(vector).view(self._dtype)
        yield dist.all_reduce(total, group=self._group, async_op=async_op)
        vector.copy_(total)
        vector /= dist.get_world_size(self._group)


class MeanOfMessages(CollectiveAveraging):
    """All-gathers the compressed messages, then decodes and averages them on each worker."""

    stateful = ("_sender",)

    def __init__(self, compressor: Compressor, sender: Sender, group: dist.ProcessGroup | None = None) -> None:
        super().__init__(group)
        self._compressor = compressor
        self._sender = sender

    @override
    def _run(self, vector: torch.Tensor, async_op: bool) -> Iterator[dist.Work | None]:
        message = self._sender.encode(vector)
        messages = [torch.empty_like(message) for _ in range(dist.get_world_size(self._group))]
        yield dist.all_gather(messages, message, group=self._group, async_op=async_op)
        total = upcast_for_sum(vector.zero_())
        for received in messages:
            total += self._compressor.decode(received, vector)
        total /= len(messages)
        round_into_(vector, total)
