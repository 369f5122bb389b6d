"""Deals the samples of `worker.sampler.epochs`: workers claim their batches, and none crosses the end of an epoch."""

from collections.abc import Iterator

from harness.core.contract.place import Place
from harness.core.worker.samples.dealing import DealingCursor, IsDue
from harness.core.worker.samples.pool import Claim, WorkerPool
from harness.core.worker.samples.presence import Presence
from harness.core.worker.samples.shares import Shares
from harness.sampling.policies import Share


class ClaimsByEpoch:
    """Claims batches up to the end of an epoch. The part of a claim beyond that end is kept for the next epoch.

    Attributes:
        epoch: the current epoch, equal on all workers between two intervals of `worker.state`; 0 after the last.
        rest: the samples that this worker has claimed but not yielded yet. The cursor and the pool have counted them.
    """

    def __init__(
        self, place: Place, shares: Shares, pool: WorkerPool, cursor: DealingCursor, presence: Presence
    ) -> None:
        self._place = place
        self._shares = shares
        self._pool = pool
        self._cursor = cursor
        self._presence = presence
        self.epoch = 0
        self.rest: Claim | None = None

    def iterate_epochs(self, num_samples: int, is_due: IsDue) -> Iterator[int]:
        """Yield the index of each epoch, until `is_due` asks for a checkpoint. The next call continues from there."""
        for epoch in range(self.epoch, self._shares.count_epochs(num_samples)):
            self.epoch = epoch
            if is_due(epoch):
                return
            yield epoch
        self.epoch = 0

    def deal(self, epoch: int, num_samples: int, batch_size: int) -> Iterator[Claim]:
        """Yield this worker's claims that begin before the end of an epoch, cut at that end."""
        share = self._shares.find_mine(num_samples)
        end = (epoch + 1) * num_samples
        while True:
            if self.rest is None:
                self.rest = self._claim_when_present(share, batch_size, end)
            claim = self.rest
            if claim is None or claim.start >= end:
                self._presence._wake_others()
                return
            fitting = end - claim.start  # the number of samples that fit into this epoch
            if claim.size <= fitting:
                self.rest = None
                yield claim
            else:
                self.rest = Claim(end, claim.position + fitting, claim.size - fitting)
                yield claim._replace(size=fitting)

    def _claim_when_present(self, share: Share, batch_size: int, end: int) -> Claim | None:
        self._presence._wait_for_claim(self._pool, min(end, share.budget), saves=False)
        claim = self._pool.claim(share, batch_size, self._cursor.samples)
        if claim is not None:
            self._cursor.samples += claim.size
            self._place.dealt(claim.size)
            self._presence._begin_batch()
        return claim
