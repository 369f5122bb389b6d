"""The data rows that native kernels read: in place, or copied into the order in which they are visited.

A kernel stores the rows that it trains on. A `Share` is the range of the data set's rows that a worker visits.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import NamedTuple

import numpy as np
import torch

from harness.kernels.base import Kernel
from harness.sampling.order import Order
from harness.sampling.policies import Share
lazy from harness.core.contract.place import Place


@dataclass(frozen=True)
class Rows:
    """A worker's share of the rows, with the kernel that stores them."""

    kernel: Kernel
    first: int  # the kernel's index of the share's first row

    def numbered(self, rows: torch.Tensor) -> torch.Tensor:
        """Convert the share's row indices to the kernel's, int32. It uses numpy, which costs no simulated time."""
        return torch.from_numpy(rows.numpy() + np.int32(self.first)) if self.first else rows


def copied(
    name: str,
    kernel: Kernel,
    shares: Mapping[int | None, Share],
    share: Share,
    shared: Callable[[str, torch.Tensor, int | None], torch.Tensor],
) -> Rows:
    """Copy each node's share of the rows into that node's memory, and return this worker's copy; see `Place.rows`.

    Args:
        shared: returns a tensor that all workers see, given its name, content and node.
    """
    data = kernel.row_data
    kernels = {}
    assert data is not None
    for node, node_share in shares.items():
        title = name if node is None else f"{name} of node {node}"

        # The defaults bind the values of this iteration.
        def copy_to_node(array: str, tensor: torch.Tensor, title: str = title, node: int | None = node) -> torch.Tensor:
            return shared(f"{title}: {array}", tensor, node)

        node_data = data.part(node_share.first, node_share.stop).apply(copy_to_node)
        kernels[node] = kernel.over(node_data)  # the same kernel, on the copied rows
    return Rows(kernels[share.node], first=0)


class StoredRows:
    """Rows that are read in place, without a copy.

    Args:
        order: the order in which the share's rows are visited, as the kernel's row indices.
        epoch_rows: the number of rows in an epoch.
    """

    def __init__(self, kernel: Kernel, order: Order, epoch_rows: int) -> None:
        self.kernel = kernel
        self._order = order
        self._epoch_rows = epoch_rows

    def turn(self, epoch: int) -> bool:
        """Do nothing, since rows in place need no preparation. Return False; see `PermutedRows.turn`."""
        return False

    def samples(self, epoch: int, start: int, stop: int) -> torch.Tensor:
        """Return the kernel's row indices, int32, for positions start .. stop - 1 of an epoch."""
        before = epoch * self._epoch_rows
        return self._order.rows(before + start, before + stop)


class PermutedRows:
    """Two copies of a share's rows: workers read one while the other is filled in the order of the next epoch.

    A worker that begins an epoch may overwrite the copy of the epoch before last. No worker still reads that copy,
    because all have passed a barrier since.

    Args:
        shares: the rows that each node's memory holds; see `Place.rows`.
        share: this worker's rows, one of `shares`.
        order: returns the share's sample order in whole epochs, given its stored `Rows`.
    """

    def __init__(
        self,
        place: Place,
        kernel: Kernel,
        shares: Mapping[int | None, Share],
        share: Share,
        order: Callable[[Rows], Order],
    ) -> None:
        names = "permuted rows of even epochs", "permuted rows of odd epochs"
        self._source = place.rows("rows", kernel, shares, share)  # in storage order
        self._targets = [place.rows(name, kernel, shares, share, fresh=True, sequential=True) for name in names]
        self._order = order(self._source)
        self._epoch_rows = share.rows
        self._place = place
        self._epoch = -1  # the epoch that was prepared last
        self._begin, self._end = _find_rows_to_copy(share.rows, place.nodes, share.node, place.rank)
        positions = torch.from_numpy(np.arange(share.rows, dtype=np.int32))
        self._numbers = self._targets[0].numbered(positions)  # for each position in an epoch, the kernel's row index
        self._compile()

    @property
    def kernel(self) -> Kernel:
        """The kernel over the rows in the order of the current epoch."""
        return self._targets[self._epoch % 2].kernel

    def turn(self, epoch: int) -> bool:
        """Prepare an epoch, the current or the next one, by copying this worker's part of its rows.

        Returns:
            whether all workers must pass a barrier before any of them visits the rows.
        """
        if epoch == self._epoch:
            return False
        self._epoch = epoch
        rows = self._order_rows(epoch)
        self._place.gather(self._source, self._targets[epoch % 2], rows, self._begin, self._end)
        return True

    def samples(self, epoch: int, start: int, stop: int) -> torch.Tensor:
        """Return the kernel's row indices, int32, for positions start .. stop - 1 of an epoch."""
        return self._numbers[start:stop]  # consecutive indices, since the copy is in the epoch's order

    def _compile(self) -> None:
        """Call the copying kernel with no rows, so that it is compiled before the clock starts."""
        data = self._source.kernel.row_data
        target = self._targets[0].kernel.row_data
        assert data is not None and target is not None
        data.gather_into(target, self._order_rows(0), 0, 0, self._source.first)  # the range from 0 to 0 is empty

    def _order_rows(self, epoch: int) -> torch.Tensor:
        return self._order.rows(epoch * self._epoch_rows, (epoch + 1) * self._epoch_rows)


class RowRange(NamedTuple):
    """The positions start .. stop - 1 of one epoch."""

    epoch: int
    start: int
    stop: int


def within_epochs(positions: Iterator[tuple[int, int]], rows: int, epochs: int) -> Iterator[RowRange]:
    """Cut batches at the ends of epochs. An epoch in which this worker has no batch is yielded as an empty range.

    Args:
        positions: for each batch the position at which it starts, and its size.
        rows: the number of rows in an epoch.

    >>> [tuple(batch) for batch in within_epochs(iter([(0, 3), (3, 4)]), rows=5, epochs=3)]
    [(0, 0, 3), (0, 3, 5), (1, 0, 2), (2, 0, 0)]
    """
    reached = 0  # the first epoch that has not been yielded
    for position, size in positions:
        stop = position + size
        while position < stop:
            epoch, start = divmod(position, rows)
            for empty_epoch in range(reached, epoch):
                yield RowRange(empty_epoch, 0, 0)
            end = min(stop, (epoch + 1) * rows)
            yield RowRange(epoch, start, end - epoch * rows)
            reached = epoch + 1
            position = end
    for empty_epoch in range(reached, epochs):
        yield RowRange(empty_epoch, 0, 0)


def _find_rows_to_copy(rows: int, nodes: Sequence[int], node: int | None, rank: int) -> tuple[int, int]:
    """Return the rows that this worker copies. The workers of a node (all, if it is None) divide the rows evenly."""
    sharers = [other for other, other_node in enumerate(nodes) if node is None or other_node == node]
    index = sharers.index(rank)
    return rows * index // len(sharers), rows * (index + 1) // len(sharers)
