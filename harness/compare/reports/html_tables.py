"""Converts the tables of a terminal to HTML. A ranking is laid out anew, since a page has lines and bold type."""

import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from decimal import Decimal
from html import escape

from rich.table import Table as Grid
from rich.text import Text

from harness.compare.text.columns import NONE
from harness.compare.text.grids import BOLD
from harness.terminal.numbers import BYTE_UNITS, TIME_UNITS

SIZES = TIME_UNITS | BYTE_UNITS | {f"{unit}/s": size for unit, size in BYTE_UNITS.items()}
QUANTITY = re.compile(rf"([\d,.]+) (virtual )?({'|'.join(SIZES)})( in all)?")  # such as "1.5 virtual ms"
CLOCK_UNIT = " "  # the heading of a comparison's column with the unit of the time on its left, such as "virtual ms"
INTERVAL = "95%\ninterval"  # this column has that unit too


@dataclass(frozen=True)
class _PageColumn:
    """A column of a table, which is aligned to the side "left" or "right"."""

    heading: str
    side: str
    cells: Sequence[Text]

    @property
    def texts(self) -> list[str]:
        """The cells as plain text."""
        return [cell.plain for cell in self.cells]


def show_grid(grid: Grid) -> Iterator[str]:
    """Yield the HTML of a table, with the texts that a terminal prints."""
    return _show_table(list(map(_fill_gaps, _read_columns(grid))), [range(grid.row_count)])


def show_ranking(grid: Grid) -> Iterator[str]:
    """Yield the HTML of a ranking: units in its headings, and a line between the numbers of workers.

    A line also stands where the ranks begin again, such as at the next bandwidth. A recommended row is bold.
    """
    columns = _read_columns(grid)
    texts = {column.heading: column.texts for column in columns}
    ranks = texts.get("#", [""] * grid.row_count)
    workers = list(map(int, texts["workers"]))
    groups: list[list[int]] = []
    for row in sorted(range(grid.row_count), key=workers.__getitem__):
        if not groups or workers[row] != workers[groups[-1][-1]] or ranks[row] == "1":
            groups.append([])
        groups[-1].append(row)
    winners = [place for place, row in enumerate(grid.rows) if row.style == BOLD]
    lifted = map(_lift_unit, _lift_clock_unit(columns))
    return _show_table(list(map(_fill_gaps, lifted)), groups, winners)


def _fill_gaps(column: _PageColumn) -> _PageColumn:
    """Return a column of numbers with a dash in each row to which it does not apply."""
    if column.side == "left" or column.heading in ("#", "workers"):  # a row's further lines do not repeat these
        return column
    return replace(column, cells=[cell if cell.plain else Text("\N{EN DASH}", "gap") for cell in column.cells])


def _read_columns(grid: Grid) -> list[_PageColumn]:
    columns = []
    for column in grid.columns:
        cells = [cell if isinstance(cell, Text) else Text(str(cell)) for cell in column.cells]
        columns.append(_PageColumn(str(column.header), column.justify, cells))
    return columns


def _lift_clock_unit(columns: list[_PageColumn]) -> list[_PageColumn]:
    """Return the columns without `CLOCK_UNIT`, whose unit then stands in the headings of the times."""
    headings = [column.heading for column in columns]
    if CLOCK_UNIT not in headings:
        return columns
    place = headings.index(CLOCK_UNIT)
    unit = " or\n".join(sorted(set(columns[place].texts) - {""}, key=len))  # such as "ms or virtual ms"
    lifted = []
    for column in columns:
        if column.heading in (headings[place - 1], INTERVAL):
            lifted.append(replace(column, heading=f"{column.heading}\n({unit})"))
        elif column.heading != CLOCK_UNIT:
            lifted.append(column)
    return lifted


def _lift_unit(column: _PageColumn) -> _PageColumn:
    """Return a column of times, sizes or bandwidths in the smallest of its units, which then stands in the heading."""
    numbers = {"": "", NONE: NONE}  # these texts have no unit
    matches = {text: QUANTITY.fullmatch(text) for text in column.texts if text not in numbers}
    quantities = {text: match.groups("") for text, match in matches.items() if match}
    clocks = {virtual for _, virtual, _, _ in quantities.values()}
    if len(clocks) != 1 or len(quantities) < len(matches):  # real and virtual times cannot share a heading
        return column
    _, virtual, smallest, _ = min(quantities.values(), key=lambda parts: SIZES[parts[2]])
    for text, (digits, _, unit, remark) in quantities.items():
        number = Decimal(digits.replace(",", "")) * round(SIZES[unit] / SIZES[smallest])  # a decimal keeps its digits
        numbers[text] = f"{number.normalize():,f}{remark}"
    cells = [Text(numbers[text]) for text in column.texts]
    return replace(column, heading=f"{column.heading}\n({virtual}{smallest})", cells=cells)


def _show_table(
    columns: Sequence[_PageColumn], groups: Sequence[Sequence[int]], winners: Sequence[int] = ()
) -> Iterator[str]:
    """Yield a table with a body for each group of rows. Rows are given by their places in the columns."""
    heads = [_show_cell("th", column.side, Text(column.heading)) for column in columns]
    yield f'<div class="wide"><table><thead><tr>{"".join(heads)}</tr></thead>'
    for group in groups:
        yield "<tbody>"
        for row in group:
            cells = "".join(_show_cell("td", column.side, column.cells[row]) for column in columns)
            yield f'<tr class="winner">{cells}</tr>' if row in winners else f"<tr>{cells}</tr>"
        yield "</tbody>"
    yield "</table></div>"


def _show_cell(tag: str, side: str, text: Text) -> str:
    return f'<{tag} class="{side} {text.style}">{escape(text.plain)}</{tag}>'
