"""The counter from which asynchronous workers claim their batches."""

from functools import cached_property
from typing import NamedTuple

from harness.core.contract.interleaving import Decisions
from harness.core.contract.place import Place
from harness.core.program.program import Program
from harness.core.worker.samples.chunks import ChunkSize
from harness.core.worker.samples.shares import Shares
from harness.sampling.policies import Share


class Claim(NamedTuple):
    """A batch that a worker has claimed from its pool.

    Args:
        start: the samples that the pool had dealt before this batch.
        position: the position of the batch in the worker's sample order.
    """

    start: int
    position: int
    size: int


def counter(pool: int) -> str:
    """Return the name of the counter of samples that a pool has handed out. Pool 0's is in `place.COUNTERS`."""
    return f"dealt by {pool}" if pool else "dealt"


class WorkerPool:
    """The workers that claim batches from the same counter as this one.

    The counter lies in the `Place` and only grows, so no two claims overlap. It may pass the pool's budget, since a
    worker learns that nothing is left only by claiming.
    """

    def __init__(self, place: Place, program: Program, shares: Shares) -> None:
        self._place = place
        self._program = program
        self._shares = shares
        self._num_samples = program.problem.num_samples
        # The start of each claim depends on timing. So it is recorded, and a replayed run takes the recorded starts.
        self._starts = Decisions("claims", "claims a batch", place.rank, place.interleaving, program.replay)

    def claim(self, share: Share, batch_size: int, claimed_samples: int) -> Claim | None:
        """Claim the replayed batch, or the first that no worker has claimed; return None after the last batch.

        Args:
            claimed_samples: the number of samples that this worker has claimed so far.
        """
        if self._starts.exhausted:
            return None
        start = self._starts.take()  # None unless the run is replayed
        if isinstance(batch_size, ChunkSize):  # a native kernel's chunks depend on the progress of the run
            dealt = self._place.add(self._counter, 0) if start is None else start  # adding 0 reads the counter
            dealt_by_all_pools = dealt * self._num_samples // share.extent  # this pool has `extent` of the samples
            batch_size = batch_size.after(dealt_by_all_pools)
        if start is None:
            start = self._place.add(self._counter, batch_size)  # an atomic addition, which returns the old value
        if start >= share.budget:
            return None
        self._starts.note(start)
        position = claimed_samples if share.workers == 1 else start  # an order of its own advances only by its claims
        return Claim(start, position, min(batch_size, share.budget - start))

    def count_dealt(self) -> int:
        """Return the number of samples that the pool's workers have got."""
        return min(self._place.add(self._counter, 0), self._share.budget)

    def restore_dealt(self, samples: int) -> None:
        """Set the counter of a resumed run, unless another worker of the pool has done so."""
        self._place.swap(self._counter, 0, samples)

    def has_samples_before(self, end: int) -> bool:
        """Return whether the pool has dealt fewer than `end` samples."""
        return self._place.add(self._counter, 0) < end

    def list_ranks(self) -> list[int]:
        """Return the ranks of the pool's workers."""
        num_ranks = self._program.workers(self._place.num_workers)
        shares = self._shares.list_all(self._num_samples)
        ranks = []
        for rank in range(num_ranks):
            index, _ = self._program.preflight.batch_of(rank, num_ranks)
            if shares[index].pool == self._share.pool:
                ranks.append(rank)
        return ranks

    @cached_property
    def _share(self) -> Share:
        """This worker's share. It is found on first use, since a server has none."""
        return self._shares.find_mine(self._num_samples)

    @cached_property
    def _counter(self) -> str:
        return counter(self._share.pool)
