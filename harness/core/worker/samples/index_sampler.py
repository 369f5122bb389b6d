"""Chooses one worker's samples: how many, which ones, and from which copy of the rows."""

import math
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import replace
from functools import cached_property, partial
from typing import TYPE_CHECKING, Any

import torch

from harness.core.contract.interleaving import Decisions
from harness.core.contract.rows import PermutedRows, Rows, StoredRows, within_epochs
from harness.core.program.program import Program
from harness.core.worker.samples.chunks import ChunkSize
from harness.core.worker.samples.lockstep import Lockstep
from harness.core.worker.samples.size_weights import estimate_batch_fraction
from harness.errors import UserError
from harness.kernels.base import Kernel
from harness.problems.streams.stream import SHARE_INDICES
from harness.sampling.local_policies import Sharded
from harness.sampling.order import BLOCK, Order, StreamOrder
from harness.sampling.policies import Share

if TYPE_CHECKING:
    from harness.core.contract.place import Place
    from harness.core.worker.samples.presence import Presence

IsDue = Callable[[float], bool]  # takes the epochs elapsed before a step; returns whether a checkpoint is due
# how many samples a worker claims at once: by default, and in a long run
CHUNK = 4096
MAX_CHUNK = 16384
LIKELY = 2**15  # how many samples to draw at a time if the run may end long before its budget


def chunk_size(budget: int, num_workers: int, first_milestone: int) -> int:
    """Return how many samples a worker claims at once if each sample is a separate update.

    A chunk is small enough to hit the evaluation points and to divide the budget evenly. Within these limits it is
    large, since a loop in Python takes, between two calls of a kernel, as long as some 300 updates.

    Args:
        budget: the number of samples in the run, over all workers.
        first_milestone: the sample count of the first evaluation point.

    >>> chunk_size(1_000, 1, 500), chunk_size(100_000, 2, 50_000), chunk_size(10_000_000, 2, 1_000_000)
    (125, 4096, 16384)
    """
    equal = budget // num_workers
    return max(1, min(max(CHUNK, min(MAX_CHUNK, equal // 32)), equal // 8, first_milestone))


def counter(pool: int) -> str:
    """Return the name of the counter of samples that a pool has handed out. Pool 0's is in `place.COUNTERS`."""
    return f"dealt by {pool}" if pool else "dealt"


class IndexSampler:
    """Yields the sample indices of one worker's batches, as the program's data policy assigns them.

    Synchronous algorithms take equal batches (the budget is rounded up to a multiple of the number of workers);
    asynchronous ones take the next batch of their pool as soon as they ask.
    """

    def __init__(self, place: "Place", program: Program, presence: "Presence | None" = None) -> None:
        self._place = place
        self.presence = None if program.timetable is None else presence
        self._data = program.data if program.division is None else Sharded("storage")
        self._first_index = 0 if program.division is None else (place.rank + 1) * SHARE_INDICES
        self._program = program
        self._seed = program.seed
        self._index, self._num_workers = program.share(place)
        self._parts = program.parts(self._num_workers) if program.division is None else None
        self._starts = Decisions("claims", "claims a batch", place.rank, place.interleaving, program.replay)
        self._synchronous = program.algorithm.synchronous
        self._budget = program.budget_samples
        self._in_flight = program.in_flight
        self._orders: dict[int, Order] = {}
        self._fake = program.problem.is_fake
        self._num_samples = program.problem.num_samples
        self._reads_stream = not self._fake and program.problem.training_stream is not None
        self._likely = math.inf if program.ending is None else LIKELY
        self._cut = 0  # where the last interval ended: in global samples, or in an asynchronous worker's own samples
        self._end = 0  # the global sample count after the last synchronous step; an extended run continues there
        self._claim_left: tuple[int, int, int] | None = None  # the part of a batch that reaches into the next epoch
        self._epoch = 0  # the epoch that `epochs` has reached
        self.lockstep: Lockstep | None = None  # the workers that claim their batches together with this one
        self.seed_by = program.loader.seed_by
        self._has_loaders = program.loader.num_workers > 0

    def state_dict(self) -> dict[str, Any]:
        """Return the positions of the worker and its pool in the sample order. Call it between two intervals."""
        share = self._share(self._num_samples, self._index)
        dealt = min(self._place.add(counter(share.pool), 0), share.budget)  # claims beyond the budget got no samples
        state = {"cut": self._cut or self._end, "claim_left": self._claim_left, "epoch": self._epoch, "dealt": dealt}
        return state | {"seed_by": self.seed_by}

    def load_state_dict(self, state: Mapping[str, Any]) -> None:
        """Restore what `state_dict` has returned. Every worker of a pool has saved the same count."""
        self._cut = state["cut"]
        self._claim_left = state["claim_left"]
        self._epoch = state["epoch"]
        self._place.swap(counter(self._share(self._num_samples, self._index).pool), 0, state["dealt"])
        if not self._has_loaders:  # earlier versions seeded augmentation from the rank's stream
            self.seed_by = state.get("seed_by", "rank")

    @cached_property
    def key_of_order(self) -> tuple[int, ...]:
        """The key that distinguishes this worker's sample order from others; empty if all workers share one."""
        return self._share(self._num_samples, self._index).stream

    def list_pools(self) -> list[int] | None:
        """Return the pool of each worker; None if the workers of a pool have different orders of samples."""
        shares = [self._share(self._num_samples, index) for index in range(self._num_workers)]
        pools = [share.pool for share in shares]
        return pools if all(share.workers == pools.count(share.pool) for share in shares) else None

    def order(self, num_samples: int) -> Order:
        """Return the order in which this worker visits the rows of its shard, counted from the shard's first row."""
        if num_samples not in self._orders:
            self._orders[num_samples] = self._order(self._share(num_samples, self._index))
        return self._orders[num_samples]

    def _order(self, share: Share, placed: Rows | None = None, epochs: int | None = None) -> Order:
        """Return the order in which a share's rows are visited, as row indices of `placed`.

        The order covers `epochs` epochs, or else the most samples that the worker can need. A worker with its own order
        gets as far as its speed allows, which is rarely beyond an equal fraction of the budget.
        """
        if self._reads_stream:
            return StreamOrder(self._place.device, first=self._first_index)
        # The budget is rounded up to a multiple of the number of workers.
        equal = -(-self._budget // self._num_workers) * share.workers + self._num_workers
        length = equal if self._synchronous else share.budget + self._num_workers
        usual = length if share.workers > 1 else equal
        usual = int(min(usual, self._likely))
        if epochs is not None:
            length = usual = epochs * share.rows

        def draw(epoch: int, length: int) -> torch.Tensor:
            if self._fake:
                return torch.empty(length, dtype=torch.int32)
            visits = self._data.sequence(share, length, self._seed, epoch)
            return visits if placed is None else placed.numbered(visits)

        place = self._place
        block = length if self._fake else BLOCK * share.workers // self._num_workers
        return Order(draw, share.rows, length, usual, block, place.device, lambda: place.clock.paused())

    def positions(self, num_samples: int, batch_size: int, is_due: IsDue) -> Iterator[tuple[float, int, int]]:
        """Yield (elapsed epochs, position in the sample order, size) for each batch of this worker.

        Args:
            is_due: stops the iteration when a checkpoint is due. The next call continues from there.
        """
        share = self._share(num_samples, self._index)
        if self._synchronous:
            return self._rounds(share, num_samples, batch_size, is_due)
        if self.lockstep is not None:
            return self._claims_together(self.lockstep, share, batch_size, is_due)
        return self._claims(share, batch_size, is_due)

    def following(self, num_samples: int, batch_size: int, position: int, size: int) -> Iterator[tuple[int, int]]:
        """Yield the positions and sizes of the batches after the given one; nothing if they depend on timing.

        An asynchronous worker may finish before it has taken all of these batches.
        """
        share = self._share(num_samples, self._index)
        num_workers = self._num_workers
        if self._synchronous:
            start = (position - share.index * size) // share.workers * num_workers
            starts = range(start + batch_size * num_workers, self._budget, batch_size * num_workers)
            yield from (self._round(share, each, batch_size) for each in starts)
        elif share.workers == 1:
            positions = range(position + size, share.budget - batch_size + 1, batch_size)
            yield from ((each, batch_size) for each in positions)

    def epochs(self, num_samples: int, is_due: IsDue) -> Iterator[int]:
        """Yield the index of each epoch, which all workers share. `is_due` works as in `positions`."""
        for self._epoch in range(self._epoch, self._epochs(num_samples)):  # noqa: B020 - a checkpoint has it
            if is_due(self._epoch):
                return
            yield self._epoch
        self._epoch = 0

    def of_epoch(self, epoch: int, num_samples: int, batch_size: int) -> Iterator[tuple[int, int, int]]:
        """Claim batches up to the end of an epoch. The rest of a batch that crosses it is kept for the next call.

        Yields:
            the position in the epoch at which the batch starts, its position in the worker's own order, and its size.
        """
        share = self._share(num_samples, self._index)
        end = (epoch + 1) * num_samples
        while True:
            if self._claim_left is None and self.presence is not None:
                self._wait_for_return(share, min(end, share.budget), saves=False)
            if self._claim_left is None and (claim := self._claim(share, batch_size, self._cut)):
                self._claim_left = claim
                self._cut = self._cut + claim[2]
                self._place.dealt(claim[2])
                if self.presence is not None:
                    self.presence._begin_batch()
            if self._claim_left is None or self._claim_left[0] >= end:
                if self.presence is not None:
                    self.presence._wake_others()
                return
            start, own, size = self._claim_left
            taken = min(size, end - start)
            self._claim_left = (start + taken, own + taken, size - taken) if taken < size else None
            for position, piece in self.cut_pieces(batch_size, own, taken):
                yield start - epoch * num_samples + position - own, position, piece

    def cut_pieces(self, batch_size: int, position: int, size: int) -> Iterable[tuple[int, int]]:
        """Return the positions and sizes of the pieces of a batch. Only a native kernel's chunk has several."""
        if not isinstance(batch_size, ChunkSize):
            return ((position, size),)
        self._in_flight.claim(self._place.rank, size)
        return [(position + offset, piece) for offset, piece in batch_size.cut_pieces(size)]

    def find_size_weight(self, elapsed_epochs: float, batch_size: int) -> float:
        """Return the factor of the latest batch's gradient with `data.weights=size`; see `size_weights.py`."""
        if self._synchronous:
            return self._sample_fraction * self._num_workers
        claimed = elapsed_epochs * self._num_samples
        own_before = max(0, self._cut - batch_size)
        return self._sample_fraction / estimate_batch_fraction(own_before, claimed, batch_size, self._num_workers)

    @cached_property
    def _sample_fraction(self) -> float:
        """The fraction of all shards' samples that this worker has."""
        assert self._parts is not None
        return len(self._parts[self._index]) / sum(map(len, self._parts))

    @property
    def needs_size_weight(self) -> bool:
        """Whether this worker's gradients are to be weighted by the size of its shard."""
        return self._data.weighs_by_size and self._parts is not None and self._num_workers > 1 and not self._fake

    def check_unmoved(self) -> None:
        """Refuse a data policy that moves rows in memory.

        Raises:
            UserError: if the policy moves rows.
        """
        if self._data.moves_rows:
            raise UserError(
                f"data={self._data} stores rows in a new place, and this algorithm only asks for sample indices "
                "(worker.batches), not for rows (worker.kernels.batches): use data=partitioned and data.order=index"
            )

    def check_at_hand(self) -> None:
        """Refuse a data policy with data servers.

        Raises:
            UserError: if the policy has data servers.
        """
        if self._data.servers():
            raise UserError(
                f"data={self._data} sends rows batch by batch, which needs worker.batches, and this algorithm "
                "asks for samples in another way: use data=partitioned"
            )

    def check_everywhere(self) -> None:
        """Refuse a data policy that gives each worker its own shard of the samples.

        Raises:
            UserError: if the policy shards the samples.
        """
        if self._parts is not None:
            raise UserError(
                f"data={self._data} gives each worker its own samples, and this algorithm distributes them itself "
                "(worker.sampler.batches_of): use data=partitioned"
            )

    def rows(self, kernel: Kernel, num_samples: int) -> StoredRows | PermutedRows:
        """Return this worker's rows, stored where the data policy puts them. All workers must call it.

        Raises:
            UserError: if the policy copies rows, and the kernel's rows cannot be copied.
        """
        if self._data.moves_rows and kernel.row_data is None:
            raise UserError(
                f"data={self._data} stores rows in a new place, and the kernel {kernel.name} has no rows that "
                "can be copied (Kernel.row_data): use data=partitioned and data.order=index"
            )
        place = self._place
        share = self._share(num_samples, self._index)
        shares = self._shares(num_samples)
        if self._data.order == "permuted":
            order = partial(self._order, share, epochs=self._epochs(num_samples))
            return PermutedRows(place, kernel, shares, share, order)
        placed = place.rows("rows", kernel, shares, share, sequential=self._data.order == "storage")
        stored = self._order(share, placed) if placed.first else self.order(num_samples)
        return StoredRows(placed.kernel, stored, share.rows)

    def within_epochs(self, positions: Iterator[tuple[int, int]], num_samples: int) -> Iterator[tuple[int, int, int]]:
        """Cut batches where an epoch of the worker's share ends; see `rows.within_epochs`."""
        return within_epochs(positions, self._share(num_samples, self._index).rows, self._epochs(num_samples))

    def _share(self, num_samples: int, index: int) -> Share:
        share = self._data.share(num_samples, self._budget, index, self._place.nodes[: self._num_workers])
        return share if self._parts is None else replace(share, own=self._parts[index])

    def _shares(self, num_samples: int) -> dict[int | None, Share]:
        """Return the shards of the data, by the NUMA node whose memory holds them."""
        shares = [self._share(num_samples, index) for index in range(self._num_workers)]
        return {share.node: share for share in shares}

    def _epochs(self, num_samples: int) -> int:
        """Return the number of epochs that the fastest pool can reach."""
        return max(-(-share.budget // share.extent) for share in self._shares(num_samples).values())

    def _rounds(
        self, share: Share, num_samples: int, batch_size: int, is_due: IsDue
    ) -> Iterator[tuple[float, int, int]]:
        start = self._cut
        self._cut = 0
        while start < self._budget:
            if is_due(start / num_samples):
                self._cut = start
                return
            if self.presence is not None:
                self.presence._wait_for_step()
            most = batch_size.after(start) if isinstance(batch_size, ChunkSize) else batch_size
            position, size = self._round(share, start, most)
            yield start / num_samples, position, size
            self._end = start = start + size * self._num_workers

    def _round(self, share: Share, start: int, batch_size: int) -> tuple[int, int]:
        """Return the position and the size of this worker's batch in the step that begins after this many samples."""
        size = min(batch_size, -(-(self._budget - start) // self._num_workers))
        return start // self._num_workers * share.workers + share.index * size, size

    def _claims(self, share: Share, batch_size: int, is_due: IsDue) -> Iterator[tuple[float, int, int]]:
        while claim := self._claim_in_interval(share, batch_size, is_due):
            start, position, size = claim
            self._cut += size
            if self.presence is not None:
                self.presence._begin_batch()
            yield start / share.extent, position, size

    def _claims_together(
        self, workers: Lockstep, share: Share, batch_size: int, is_due: IsDue
    ) -> Iterator[tuple[float, int, int]]:
        """Yield this worker's equal part of each step that the first worker claims. The last batch is rounded up."""
        while True:
            if self._place.rank == workers.ranks[0]:
                claim = self._claim_in_interval(share, batch_size * workers.batches, is_due)
                workers.send(start := None if claim is None else claim[0])
            else:
                start = workers.receive()
            if start is None:
                return
            if self.presence is not None:
                self.presence._begin_batch()
            size = min(batch_size, -(-(share.budget - start) // workers.batches))
            own = self._cut
            self._cut += size
            yield (
                start / share.extent,
                own if share.workers == 1 else start + self._index % workers.batches * size,
                size,
            )

    def _claim_in_interval(self, share: Share, batch_size: int, is_due: IsDue) -> tuple[int, int, int] | None:
        """Claim the next batch once the worker is present, as `_claim` does; None if the interval ends first."""
        if self.presence is None:
            return None if is_due(0.0) else self._claim(share, batch_size, self._cut)
        claim = None
        while not is_due(0.0):
            if self._wait_for_return(share, share.budget, saves=True):
                claim = self._claim(share, batch_size, self._cut)
                break
        if claim is None or claim[0] + claim[2] >= share.budget:
            self.presence._wake_others()
        return claim

    def _wait_for_return(self, share: Share, end: int, saves: bool) -> bool:
        """Wait until the worker is present, or its pool has handed out `end` samples; see `Presence`."""
        assert self.presence is not None

        def list_workers() -> list[int]:
            num_ranks = self._program.workers(self._place.num_workers)
            indices = [self._program.preflight.batch_of(rank, num_ranks)[0] for rank in range(num_ranks)]
            return [
                rank for rank in range(num_ranks) if self._share(self._num_samples, indices[rank]).pool == share.pool
            ]

        def has_work() -> bool:
            return self._place.add(counter(share.pool), 0) < end

        return self.presence._wait_for_claim(list_workers, has_work, saves)

    def _claim(self, share: Share, batch_size: int, own: int) -> tuple[int, int, int] | None:
        """Claim the next batch: the replayed one, or the first that no worker has claimed.

        Args:
            own: the number of samples that this worker has claimed so far.

        Returns:
            (position in the pool's order, position in the worker's own order, size); None after the last batch.
        """
        if self._starts.exhausted:
            return None
        start = self._starts.take()
        if isinstance(batch_size, ChunkSize):
            claimed = self._place.add(counter(share.pool), 0) if start is None else start
            batch_size = batch_size.after(claimed * self._num_samples // share.extent)
        start = self._place.add(counter(share.pool), batch_size) if start is None else start
        if start >= share.budget:
            return None
        self._starts.note(start)
        return start, own if share.workers == 1 else start, min(batch_size, share.budget - start)
