"""Deals the samples of a synchronous algorithm: in each round, every worker gets a batch of the same size.

samples    0 1 2 3 4 5 | 6 7 8 9 10 11 | 12 13 14      a budget of 14 samples, 3 workers, batches of 2
worker     0 0 1 1 2 2 | 0 0 1 1  2  2 |  0  1  2
"""

from collections.abc import Iterator
from typing import override

from harness.core.worker.samples.chunks import ChunkSize
from harness.core.worker.samples.dealing import Dealing, DealingCursor, IsDue, Span
from harness.core.worker.samples.lockstep import Lockstep
from harness.core.worker.samples.presence import Presence
from harness.core.worker.samples.shares import Shares
from harness.sampling.policies import Share


class RoundDealing(Dealing):
    """Deals equal batches, and rounds the budget up to a multiple of the number of workers.

    All workers compute the same rounds without a message, so their cursors are equal between two intervals.
    """

    def __init__(self, shares: Shares, budget_samples: int, cursor: DealingCursor, presence: Presence) -> None:
        self._shares = shares
        self._num_workers = shares.num_workers
        self._budget = budget_samples
        self._cursor = cursor
        self._presence = presence

    @override
    def deal(self, num_samples: int, batch_size: int, is_due: IsDue) -> Iterator[Span]:
        share = self._shares.find_mine(num_samples)
        cursor = self._cursor
        start = cursor.samples
        cursor.samples = 0  # unless a checkpoint stops this loop, the next call of `deal` begins with the first batch
        while start < self._budget:
            elapsed_epochs = start / num_samples
            if is_due(elapsed_epochs):
                cursor.samples = start
                return
            self._presence._wait_for_step()
            most = batch_size.after(start) if isinstance(batch_size, ChunkSize) else batch_size
            position, size = self._find_batch(share, start, most)
            yield Span(elapsed_epochs, position, size)
            start += size * self._num_workers
            cursor.last_round_end = start

    @override
    def foresee(self, num_samples: int, batch_size: int, position: int, size: int) -> Iterator[tuple[int, int]]:
        share = self._shares.find_mine(num_samples)
        round_samples = batch_size * self._num_workers
        # Invert `_find_batch`, to get the samples of all workers before the round of the given batch.
        given_start = (position - share.index * size) // share.workers * self._num_workers
        for start in range(given_start + round_samples, self._budget, round_samples):
            yield self._find_batch(share, start, batch_size)

    @override
    def find_size_weight(self, elapsed_epochs: float, batch_size: int) -> float:
        return self._shares.sample_fraction * self._num_workers

    @override
    def keep_in_lockstep(self, lockstep: Lockstep) -> Dealing:
        """Return these rounds, in which all workers step together anyway."""
        return self

    def _find_batch(self, share: Share, start: int, batch_size: int) -> tuple[int, int]:
        """Return the position and the size of this worker's batch in the round that begins after `start` samples."""
        size = min(batch_size, (self._budget - start + self._num_workers - 1) // self._num_workers)  # rounded up
        # `share.workers` workers take their batches side by side from this order, and this one is number `share.index`.
        return start // self._num_workers * share.workers + share.index * size, size
