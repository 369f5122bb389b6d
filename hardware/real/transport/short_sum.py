"""A shortcut for the most frequent collective: an all-reduce that takes one round.

Such an all-reduce spends nearly all its time in Python. So its views are made only once, since training reduces the
same memory at every step, and it is queued only if another rank is late. Even an asynchronous call first spins briefly,
which is cheaper than waking the progress thread. Other ranks cannot tell it from `collectives.all_reduce`.

Rounds alternate between the board's two sets of slots (`board.py`), so there are views for each of these "sides".
"""

from collections.abc import Callable

import numpy as np

from hardware.real.transport.board import Board
from hardware.real.transport.buffers import DTYPES, MANY_TERMS, TypedReduction, view_address
from hardware.real.transport.collectives import Steps, label_all_reduce
from hardware.real.transport.progress import ProgressEngine


class ShortSum:
    """The all-reduce of the memory at one address. It does not keep that memory alive."""

    def __init__(self, board: Board, address: int, size_bytes: int, reduction: TypedReduction) -> None:
        dtype = DTYPES[reduction.dtype]
        self._board = board
        self._label = label_all_reduce(reduction, size_bytes)
        self._data = view_address(address, size_bytes)
        self._result = np.frombuffer(self._data, dtype)
        self._own_slots = [slots[board.rank][:size_bytes] for slots in board.slots]
        tables = board.tables[:, :, :size_bytes].view(dtype)  # (sides, ranks, elements)

        # `_fold(result, *_terms[side])` reduces the slots. Many are passed as one 2-D array, and few as an array each.
        self._fold: Callable[..., None]
        if board.size >= MANY_TERMS:
            self._fold = reduction.fold_rows
            self._terms = [[rows] for rows in tables]
        else:
            self._fold = reduction.fold
            self._terms = [list(rows) for rows in tables]
            # This rank's slot equals `_result`, and reducing in place touches less memory. The first step overwrites
            # `_result`, though, so only the first or the second term can be replaced by it.
            if board.rank < 2:
                for terms in self._terms:
                    terms[board.rank] = self._result

    def begin(self, progress: ProgressEngine, owner: object) -> Steps | None:
        """Reduce the memory at once and return None. If a rank is late, return the remaining steps instead.

        The caller holds the lock, and the group has no pending collective. `owner` is the tensor that has the memory.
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
        """Wait for the other ranks, and reduce. The generator holds the unused `owner` to keep its memory alive."""
        yield from self._board.wait_for_round()  # this raises an error if the ranks have called different collectives
        self._fold(self._result, *self._terms[side])
