"""Draws the order in which a worker visits the rows of its share."""

from functools import partial
from typing import override

import torch

from harness.core.contract.place import Place
from harness.core.contract.rows import Rows
from harness.core.program.program import Program
from harness.core.worker.samples.shares import Shares
from harness.problems.streams.stream import SHARE_INDICES
from harness.sampling.order import BLOCK, Order, StreamOrder
from harness.sampling.policies import Share

LIKELY = 2**15  # how many samples to draw at a time if the run may end long before its budget


class Orders:
    """The sample orders of one worker. An order depends on the seed and the share, and never on timing."""

    def __init__(self, place: Place, program: Program, shares: Shares) -> None:
        self._place = place
        self._program = program
        self._shares = shares
        self._drawn: dict[int, Order] = {}  # by the size of the data set

    def find_order(self, num_samples: int) -> Order:
        """Return the order of this worker's rows, counted from its share's first row. It is drawn only once."""
        if num_samples not in self._drawn:
            self._drawn[num_samples] = self.draw_order(self._shares.find_mine(num_samples))
        return self._drawn[num_samples]

    def draw_order(self, share: Share, placed: Rows | None = None, epochs: int | None = None) -> Order:
        """Return the order in which a share's rows are visited. It covers `epochs`, or all that the worker can need.

        `placed` says where the rows lie among a native kernel's, whose indices are then used. Else they count from 0.
        """
        if epochs is None:
            length, likely_length = self._estimate_lengths(share)
        else:
            length = likely_length = epochs * share.rows
        draw = partial(self._draw_rows, share, placed)
        block = self._choose_block(share, length)
        place = self._place
        # The lambda looks the clock up late, since real workers get theirs only after they are built.
        return Order(draw, share.rows, length, likely_length, block, place.device, lambda: place.clock.paused())

    def _estimate_lengths(self, share: Share) -> tuple[int, int]:
        """Return the most positions that the worker can need, and how many it is likely to need.

        A worker with its own order gets as far as its speed allows, which is rarely beyond an equal part of the budget.
        """
        program = self._program
        num_workers = self._shares.num_workers
        per_worker = (program.budget_samples + num_workers - 1) // num_workers  # rounded up
        equal_part = per_worker * share.workers + num_workers  # for all workers that use this order, plus a margin
        most = equal_part if program.algorithm.synchronous else share.budget + num_workers  # one worker may claim all
        likely = most if share.workers > 1 else equal_part
        if program.ending is not None:
            likely = min(likely, LIKELY)
        return most, likely

    def _choose_block(self, share: Share, length: int) -> int:
        """Return how many of an order's `length` positions are drawn at a time."""
        return BLOCK * share.workers // self._shares.num_workers  # the blocks of all orders add up to `BLOCK`

    def _draw_rows(self, share: Share, placed: Rows | None, epoch: int, length: int) -> torch.Tensor:
        visits = self._shares.policy.sequence(share, length, self._program.seed, epoch)
        return visits if placed is None else placed.numbered(visits)


class StreamOrders(Orders):
    """The orders of a worker that reads a stream, in which a sample's index is its position."""

    @override
    def draw_order(self, share: Share, placed: Rows | None = None, epochs: int | None = None) -> Order:
        # If the workers divide the stream, each rank has a range of `SHARE_INDICES` sample indices to itself.
        first = 0 if self._program.division is None else (self._place.rank + 1) * SHARE_INDICES
        return StreamOrder(self._place.device, first=first)


def build_orders(place: Place, program: Program, shares: Shares) -> Orders:
    """Return the orders of a worker, for a stream or for a data set with indices."""
    if program.problem.training_stream is None:
        return Orders(place, program, shares)
    return StreamOrders(place, program, shares)
