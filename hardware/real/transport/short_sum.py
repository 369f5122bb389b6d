"""A shortcut for the most frequent collective: an all-reduce that takes one round.

Its time is nearly all Python's. Training reduces the same memory at every step, so all views are made once, and it
enters no queue unless another rank is late. On the board it does what `collectives.all_reduce` does, so each rank may
take either way. An asynchronous call also spins briefly, which costs less than waking the progress thread would.

Rounds alternate between the board's two sets of slots (`board.py`), so there are views for each of these "sides".
"""

from collections.abc import Callable

import numpy as np

from hardware.real.transport.board import Board
from hardware.real.transport.buffers import DTYPES, MANY_TERMS, Reduction, view_address
from hardware.real.transport.collectives import Steps, label_all_reduce
from hardware.real.transport.progress import Progress


class ShortSum:
    """The all-reduce of the memory at one address. It does not keep that memory alive."""

    def __init__(self, board: Board, address: int, size_bytes: int, reduction: Reduction) -> None:
        dtype = DTYPES[reduction.dtype]
        self._board = board
        self._label = label_all_reduce(reduction, size_bytes)
        self._data = view_address(address, size_bytes)
        self._result = np.frombuffer(self._data, dtype)
        self._own_slots = [slots[board.rank][:size_bytes] for slots in board.slots]
        tables = board.tables[:, :, :size_bytes].view(dtype)  # (sides, ranks, elements)

        # `_fold` takes the result and the `_terms` of a side: one table of all ranks, or one array for each rank.
        self._fold: Callable[..., None]
        if board.size >= MANY_TERMS:
            self._fold = reduction.fold_rows
            self._terms = [[rows] for rows in tables]
        else:
            self._fold = reduction.fold
            self._terms = [list(rows) for rows in tables]
            if board.rank < 2:  # an update in place touches less memory, but only the first two terms allow it
                for terms in self._terms:
                    terms[board.rank] = self._result

    def begin(self, progress: Progress, owner: object) -> Steps | None:
        """Reduce the memory at once and return None. If a rank is late, return the remaining steps instead.

        The steps keep `owner` alive. The caller holds the lock, and the group has no pending collective.
        """
        board = self._board
        side = board.next_side
        self._own_slots[side][:] = self._data
        is_complete = board.arrive(self._label) or progress.spin_briefly(board.is_complete)
        if not (is_complete and board.do_labels_agree()):
            return self._finish(side, owner)
        self._fold(self._result, *self._terms[side])
        return None

    def _finish(self, side: int, owner: object) -> Steps:
        yield from self._board.wait_for_round()  # this raises an error if the ranks have called different collectives
        self._fold(self._result, *self._terms[side])
