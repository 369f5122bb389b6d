"""Divides a figure into panels, one for each value of some factors, so that no line has to be left out."""

from collections.abc import Sequence
from dataclasses import replace
from typing import NamedTuple

from harness.compare.grouping.design import Design
from harness.compare.plots.lines import Line
from harness.compare.plots.style import PlotAxis
from harness.compare.ranking.rows import Row

MOST = 24  # the most panels of a figure
ROOM = 0.06  # the room at each end of a shared axis, as a fraction of its length
LEAST_RATIO = 1.5  # between the ends of an axis of speedups, so that a change of a few percent does not look large


class Facet(NamedTuple):
    """The title of a panel, and the rows that it shows."""

    title: str
    rows: list[Row]


def split_rows(rows: Sequence[Row], design: Design, factors: Sequence[str]) -> list[Facet]:
    """Return a facet for each combination of values. Twins stay together, with the values of the simulated one."""
    rows_by_cell: dict[int, list[Row]] = {}
    for row in rows:
        rows_by_cell.setdefault(id(row.last_cell), []).append(row)
    cells = [cell_rows[0].last_cell for cell_rows in rows_by_cell.values()]
    facets = []
    for group in design.split(cells, factors):
        facet = Facet(design.name_condition(group.values), [])
        for cell in group.cells:
            facet.rows.extend(rows_by_cell[id(cell)])
        facets.append(facet)
    return facets


def share_axis(axis: PlotAxis, drawn: Sequence[Line]) -> PlotAxis:
    """Return a y axis whose limits hold the lines of all panels, except ideal ones. A limit that it has stays."""
    places = []
    for line in drawn:
        if not line.is_ideal:
            places += [axis.place(value) for value in (*line.y, *line.low, *line.high) if axis.can_show(value)]
    if not places:
        return axis
    places += [axis.place(limit) for limit in axis.limits if limit is not None]
    length = max(places) - min(places)
    room = ROOM * length or ROOM
    if axis.log and axis.suffix == "x":
        room = max(room, (axis.place(LEAST_RATIO) - length) / 2)
    low = min(places) - room
    high = max(places) + room
    if axis.log:  # places are logarithms, and limits are values
        low, high = 10**low, 10**high
    given_low, given_high = axis.limits
    return replace(axis, limits=(low if given_low is None else given_low, high if given_high is None else given_high))
