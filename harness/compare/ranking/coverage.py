"""Measures how far a simulated cell without a real twin is from the cases that were measured."""

import math
from collections.abc import Sequence
from dataclasses import dataclass

from harness.compare.grouping.cells import Cell
from harness.compare.grouping.twins import Twins
from harness.compare.ranking.errors import Error


@dataclass(frozen=True)
class Nearest:
    """The measured case that is nearest to a simulated cell.

    Args:
        twins: the measured pair, preferably on the same simulated hardware, and then of the same algorithm.
        error: the simulator's error in that case.
        is_inside: whether the cell's number of workers lies within the range measured for its algorithm and hardware.
    """

    twins: Twins
    error: Error
    is_inside: bool

    @property
    def num_workers(self) -> int:
        """The number of workers of the measured case."""
        return self.twins.cells[0].num_workers


def nearest(cell: Cell, measured: Sequence[tuple[Twins, Error]]) -> Nearest | None:
    """Find the measured case that is nearest to a simulated cell; None if nothing was measured.

    Args:
        cell: a simulated cell without a twin.
        measured: all twins with their errors.
    """
    if not measured:
        return None

    def distance(case: tuple[Twins, Error]) -> tuple:
        near = case[0].cells[-1]
        factor = abs(math.log(near.num_workers / cell.num_workers))
        return near.hardware != cell.hardware, near.algorithm != cell.algorithm, factor

    pair, error = min(measured, key=distance)
    same = [each.cells[0].num_workers for each, _ in measured if distance((each, error))[:2] == (False, False)]
    return Nearest(pair, error, is_inside=bool(same) and min(same) <= cell.num_workers <= max(same))
