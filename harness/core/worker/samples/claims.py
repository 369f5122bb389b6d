"""Deals the samples of an asynchronous algorithm: a worker claims the next batch of its pool as soon as it asks."""

from collections.abc import Iterator
from typing import override

from harness.core.contract.place import Place
from harness.core.worker.samples.dealing import Dealing, DealingCursor, IsDue, Span
from harness.core.worker.samples.lockstep import Lockstep
from harness.core.worker.samples.pool import Claim, WorkerPool
from harness.core.worker.samples.presence import Presence
from harness.core.worker.samples.shares import Shares
from harness.core.worker.samples.size_weights import estimate_batch_fraction
from harness.sampling.policies import Share


class Claims(Dealing):
    """Deals each batch to the worker that asks first. The cursor has the samples of all batches yielded so far."""

    def __init__(
        self,
        place: Place,
        shares: Shares,
        epoch_samples: int,
        pool: WorkerPool,
        cursor: DealingCursor,
        presence: Presence,
    ) -> None:
        self._place = place
        self._shares = shares
        self._epoch_samples = epoch_samples
        self._pool = pool
        self._cursor = cursor
        self._presence = presence

    @override
    def deal(self, num_samples: int, batch_size: int, is_due: IsDue) -> Iterator[Span]:
        share = self._shares.find_mine(num_samples)
        pool_epoch_samples = share.extent  # the samples that the pool deals in an epoch
        while claim := self.claim_when_present(share, batch_size, is_due):
            self._cursor.samples += claim.size
            self._presence._begin_batch()
            yield Span(claim.start / pool_epoch_samples, claim.position, claim.size)

    @override
    def foresee(self, num_samples: int, batch_size: int, position: int, size: int) -> Iterator[tuple[int, int]]:
        """Yield the next batches of a worker with an order of its own. It may finish before it has taken them all."""
        share = self._shares.find_mine(num_samples)
        if share.workers == 1:  # no other worker takes batches from this order
            for following in range(position + size, share.budget - batch_size + 1, batch_size):
                yield following, batch_size

    @override
    def find_size_weight(self, elapsed_epochs: float, batch_size: int) -> float:
        all_samples = elapsed_epochs * self._epoch_samples
        own_samples = max(0, self._cursor.samples - batch_size)
        batch_fraction = estimate_batch_fraction(own_samples, all_samples, batch_size, self._shares.num_workers)
        return self._shares.sample_fraction / batch_fraction

    @override
    def keep_in_lockstep(self, lockstep: Lockstep) -> Dealing:
        return ClaimsInLockstep(self._place.rank, lockstep, self, self._shares, self._cursor, self._presence)

    def claim_when_present(self, share: Share, batch_size: int, is_due: IsDue) -> Claim | None:
        """Claim the next batch once the worker is present; return None if the interval or the budget ends first."""
        claim = None
        while not is_due(0.0):  # the argument is the elapsed epochs, which an asynchronous worker's `is_due` ignores
            # The wait returns False if the interval, the stretch between two checkpoints, ends during an absence.
            if self._presence._wait_for_claim(self._pool, share.budget, saves=True):
                claim = self._pool.claim(share, batch_size, self._cursor.samples)
                break
        if claim is None or claim.start + claim.size >= share.budget:  # absent workers need not wait any longer
            self._presence._wake_others()
        return claim


class ClaimsInLockstep(Dealing):
    """Deals to the workers of one replica: the first claims a whole step, and each takes an equal part of it.

    The workers get the same number of batches, of the same sizes, so their cursors are equal. The last is rounded up.
    """

    def __init__(
        self, rank: int, lockstep: Lockstep, claims: Claims, shares: Shares, cursor: DealingCursor, presence: Presence
    ) -> None:
        self._is_first = rank == lockstep.ranks[0]
        self._lockstep = lockstep
        self._claims = claims
        self._shares = shares
        self._cursor = cursor
        self._presence = presence

    @override
    def deal(self, num_samples: int, batch_size: int, is_due: IsDue) -> Iterator[Span]:
        share = self._shares.find_mine(num_samples)
        batches = self._lockstep.batches  # the number of different batches in a step of the replica
        while True:
            start = self._agree_on_step(share, batch_size * batches, is_due)
            if start is None:
                return
            self._presence._begin_batch()
            size = min(batch_size, (share.budget - start + batches - 1) // batches)  # the last step is rounded up
            in_common_order = start + (self._shares.index % batches) * size  # the step's batches lie side by side
            has_private_order = share.workers == 1  # only this worker's batches advance such an order
            position = self._cursor.samples if has_private_order else in_common_order
            self._cursor.samples += size
            yield Span(start / share.extent, position, size)

    @override
    def foresee(self, num_samples: int, batch_size: int, position: int, size: int) -> Iterator[tuple[int, int]]:
        return self._claims.foresee(num_samples, batch_size, position, size)

    @override
    def find_size_weight(self, elapsed_epochs: float, batch_size: int) -> float:
        return self._claims.find_size_weight(elapsed_epochs, batch_size)

    @override
    def keep_in_lockstep(self, lockstep: Lockstep) -> Dealing:
        return self._claims.keep_in_lockstep(lockstep)

    def _agree_on_step(self, share: Share, step_samples: int, is_due: IsDue) -> int | None:
        """Return the samples that the pool had dealt before the replica's next step; None if there is no such step."""
        if not self._is_first:
            return self._lockstep.receive()
        claim = self._claims.claim_when_present(share, step_samples, is_due)
        start = None if claim is None else claim.start
        self._lockstep.send(start)
        return start
