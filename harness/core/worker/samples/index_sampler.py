"""Chooses one worker's samples: how many, which ones, and from which copy of the rows.

A `Dealing` yields each batch as a range of positions, and the worker's order maps each position to a row of its share.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import cached_property, partial
from typing import Any, NamedTuple

from harness.core.contract.place import Place
from harness.core.contract.rows import PermutedRows, RowRange, StoredRows, within_epochs
from harness.core.program.program import Program
from harness.core.worker.samples.by_epoch import ClaimsByEpoch
from harness.core.worker.samples.chunks import ChunkSize
from harness.core.worker.samples.claims import Claims
from harness.core.worker.samples.dealing import Dealing, DealingCursor, IsDue, Span
from harness.core.worker.samples.lockstep import Lockstep
from harness.core.worker.samples.orders import Orders, build_orders
from harness.core.worker.samples.pool import Claim, WorkerPool
from harness.core.worker.samples.presence import Presence
from harness.core.worker.samples.rounds import RoundDealing
from harness.core.worker.samples.shares import Shares
from harness.errors import UserError
from harness.kernels.base import Kernel
from harness.sampling.order import Order

# how many samples a worker claims at once: by default, and in a long run
CHUNK = 4096
MAX_CHUNK = 16384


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
    worker_samples = budget // num_workers
    preferred = max(CHUNK, min(MAX_CHUNK, worker_samples // 32))  # 32 chunks for each worker, within the two constants
    return max(1, min(preferred, worker_samples // 8, first_milestone))  # each worker gets at least 8 chunks


class EpochSpan(NamedTuple):
    """One batch of an epoch, as a range of positions in the worker's sample order.

    Args:
        offset: the samples of the epoch that all workers had claimed before the batch.
    """

    offset: int
    position: int
    size: int


class IndexSampler:
    """Yields the sample indices of one worker's batches, as the program's data policy assigns them.

    Synchronous algorithms get their batches in `RoundDealing`, and asynchronous ones by `Claims` from a shared
    `WorkerPool`.

    Args:
        presence: makes the worker wait while it is absent; by default it never is.
        build_orders: returns the orders in which the worker visits its rows.

    Attributes:
        shares: the rows of each worker.
        seed_by: what seeds the augmentation of a sample; see `Loader`. A checkpoint of an earlier version changes it.
    """

    def __init__(
        self,
        place: Place,
        program: Program,
        presence: Presence | None = None,
        build_orders: Callable[[Place, Program, Shares], Orders] = build_orders,
    ) -> None:
        self._place = place
        self._program = program
        self._presence = presence = presence or Presence()
        self.shares = shares = Shares(place, program)
        self.seed_by = program.loader.seed_by
        self._orders = build_orders(place, program, shares)
        self._pool = WorkerPool(place, program, shares)
        self._cursor = DealingCursor()
        self._by_epoch = ClaimsByEpoch(place, shares, self._pool, self._cursor, presence)
        self._dealing: Dealing
        if program.algorithm.synchronous:
            self._dealing = RoundDealing(shares, program.budget_samples, self._cursor, presence)
        else:
            self._dealing = Claims(place, shares, program.problem.num_samples, self._pool, self._cursor, presence)

    def keep_in_lockstep(self, lockstep: Lockstep) -> None:
        """Let this worker take its batches, and be absent, together with the other workers of its replica."""
        self._dealing = self._dealing.keep_in_lockstep(lockstep)
        self._presence._keep_in_lockstep(lockstep)

    def state_dict(self) -> dict[str, Any]:
        """Return the positions of the worker and its pool in the sample order, at the end of an interval of `State`."""
        rest = self._by_epoch.rest
        return {
            "cut": self._cursor.samples or self._cursor.last_round_end,  # where dealing resumes; see `DealingCursor`
            "claim_left": None if rest is None else tuple(rest),  # the part of a claim beyond the end of an epoch
            "epoch": self._by_epoch.epoch,
            "dealt": self._pool.count_dealt(),  # the samples that the pool has handed out
            "seed_by": self.seed_by,
        }

    def load_state_dict(self, state: Mapping[str, Any]) -> None:
        """Restore what `state_dict` has returned. Every worker of a pool has saved the same count."""
        rest = state["claim_left"]
        self._cursor.samples = state["cut"]
        self._by_epoch.rest = None if rest is None else Claim(*rest)
        self._by_epoch.epoch = state["epoch"]
        self._pool.restore_dealt(state["dealt"])
        if not self._program.loader.num_workers:  # earlier versions seeded augmentation from the rank's stream
            self.seed_by = state.get("seed_by", "rank")

    @cached_property
    def key_of_order(self) -> tuple[int, ...]:
        """The key that distinguishes this worker's sample order from others; empty if all workers share one."""
        return self.shares.find_mine(self._program.problem.num_samples).stream

    def list_pools(self) -> list[int] | None:
        """Return the index of each worker's pool; None if the workers of a pool have different orders of samples."""
        shares = self.shares.list_all(self._program.problem.num_samples)
        pools = [share.pool for share in shares]
        # `share.workers` is the number of workers that use a share's order. It must be that of the whole pool.
        have_common_orders = all(share.workers == pools.count(share.pool) for share in shares)
        return pools if have_common_orders else None

    def order(self, num_samples: int) -> Order:
        """Return the order in which this worker visits the rows of its shard, counted from the shard's first row."""
        return self._orders.find_order(num_samples)

    def positions(self, num_samples: int, batch_size: int, is_due: IsDue) -> Iterator[Span]:
        """Yield each batch of this worker, until `is_due` asks for a checkpoint. The next call continues from there."""
        return self._dealing.deal(num_samples, batch_size, is_due)

    def following(self, num_samples: int, batch_size: int, position: int, size: int) -> Iterator[tuple[int, int]]:
        """Yield the positions and sizes of the batches after the given one; see `Dealing.foresee` and `Claims`."""
        return self._dealing.foresee(num_samples, batch_size, position, size)

    def epochs(self, num_samples: int, is_due: IsDue) -> Iterator[int]:
        """Yield the index of each epoch, which all workers share. `is_due` works as in `positions`."""
        return self._by_epoch.iterate_epochs(num_samples, is_due)

    def of_epoch(self, epoch: int, num_samples: int, batch_size: int) -> Iterator[EpochSpan]:
        """Claim batches up to the end of an epoch. The rest of a batch that crosses it is kept for the next call."""
        for claim in self._by_epoch.deal(epoch, num_samples, batch_size):
            offset = claim.start - epoch * num_samples
            for position, size in self.cut_pieces(batch_size, claim.position, claim.size):
                yield EpochSpan(offset + position - claim.position, position, size)

    def cut_pieces(self, batch_size: int, position: int, size: int) -> Iterable[tuple[int, int]]:
        """Return the positions and sizes of the pieces of a batch. Only a native kernel's chunk has several."""
        if not isinstance(batch_size, ChunkSize):
            return ((position, size),)
        self._program.in_flight.claim(self._place.rank, size)
        return [(position + offset, piece) for offset, piece in batch_size.cut_pieces(size)]

    def find_size_weight(self, elapsed_epochs: float, batch_size: int) -> float:
        """Return the factor of the latest batch's gradient with `data.weights=size`; see `size_weights.py`."""
        return self._dealing.find_size_weight(elapsed_epochs, batch_size)

    def check_unmoved(self) -> None:
        """Raise a UserError if the data policy moves rows in memory."""
        policy = self.shares.policy
        if policy.moves_rows:
            asks = "only asks for sample indices (worker.batches), not for rows (worker.kernels.batches)"
            fix = "use data=partitioned and data.order=index"
            raise UserError(f"data={policy} stores rows in a new place, and this algorithm {asks}: {fix}")

    def check_at_hand(self) -> None:
        """Raise a UserError if the data policy has data servers, so that the rows are not at hand."""
        policy = self.shares.policy
        if policy.servers():
            cause = f"data={policy} sends rows batch by batch, which needs worker.batches"
            raise UserError(f"{cause}, and this algorithm asks for samples in another way: use data=partitioned")

    def check_everywhere(self) -> None:
        """Raise a UserError if the data policy gives each worker its own shard of the samples."""
        policy = self.shares.policy
        if self.shares.parts is not None:
            cause = f"data={policy} gives each worker its own samples, and this algorithm distributes them itself"
            raise UserError(f"{cause} (worker.sampler.batches_of): use data=partitioned")

    def rows(self, kernel: Kernel, num_samples: int) -> StoredRows | PermutedRows:
        """Return this worker's rows, stored where the data policy puts them. All workers must call it.

        Raises:
            UserError: if the policy copies rows, and the kernel's rows cannot be copied.
        """
        policy = self.shares.policy
        if policy.moves_rows and kernel.row_data is None:
            cause = f"data={policy} stores rows in a new place, and the kernel {kernel.name} has no rows"
            raise UserError(f"{cause} that can be copied (Kernel.row_data): use data=partitioned and data.order=index")
        share = self.shares.find_mine(num_samples)
        by_node = self.shares.group_by_node(num_samples)
        if policy.order == "permuted":
            draw_order = partial(self._orders.draw_order, share, epochs=self.shares.count_epochs(num_samples))
            return PermutedRows(self._place, kernel, by_node, share, draw_order)
        placed = self._place.rows("rows", kernel, by_node, share, sequential=policy.order == "storage")
        # `self.order` counts from row 0. If the share begins later, at row `placed.first`, its indices must be shifted.
        order = self._orders.draw_order(share, placed) if placed.first else self.order(num_samples)
        return StoredRows(placed.kernel, order, share.rows)

    def within_epochs(self, positions: Iterator[tuple[int, int]], num_samples: int) -> Iterator[RowRange]:
        """Cut batches where an epoch of the worker's share ends; see `rows.within_epochs`."""
        return within_epochs(positions, self.shares.find_mine(num_samples).rows, self.shares.count_epochs(num_samples))
