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
    """Find the measured case that is nearest to a simulated cell without a twin; None if nothing was measured.

    `measured` holds all twins with their errors.
    """
    if not measured:
        return None

    def measure_distance(case: tuple[Twins, Error]) -> tuple:
        pair, _ = case
        simulated = pair.cells[-1]
        log_ratio = abs(math.log(simulated.num_workers / cell.num_workers))
        return simulated.hardware != cell.hardware, simulated.algorithm != cell.algorithm, log_ratio

    nearest_pair, error = min(measured, key=measure_distance)
    worker_counts = []
    for pair, _ in measured:
        simulated = pair.cells[-1]
        if simulated.hardware == cell.hardware and simulated.algorithm == cell.algorithm:
            worker_counts.append(pair.cells[0].num_workers)
    is_inside = bool(worker_counts) and min(worker_counts) <= cell.num_workers <= max(worker_counts)
    return Nearest(nearest_pair, error, is_inside)
