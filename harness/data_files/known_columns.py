"""Reads a file whose few columns are known beforehand, such as the edges of a graph or a trace of availability.

A header may be left out, and the columns then count in their order. With a header they may be in any order, among
others and below a title. Columns without a name, such as the row numbers of pandas and R, are left out. The header may
be a comment, as `numpy.savetxt` writes it. `commented_rows.py` finds the cells.
"""

import math
import re
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from decimal import Decimal

import numpy as np

from harness.data_files.cells import MISSING, folded, number
from harness.data_files.commented_rows import SPREADSHEET_ERROR, TextLine, read_commented_rows
from harness.data_files.header import BLANKS, HEAD, is_unnamed
from harness.errors import UserError

_WHOLE = re.compile(r"\+?\d{1,40}([.,]\d*)?(e\+?\d\d?)?", re.IGNORECASE)
_THOUSANDS = re.compile(r"[1-9]\d{0,2}[.,]\d{3}")  # such as 1,234, whose mark may separate thousands or decimals
_ROW_NUMBERS = re.compile(r"index|level 0|row ?(number|name)s?")  # the folded names of a column of row numbers


@dataclass(frozen=True)
class KnownColumns:
    """The rows of a file.

    Args:
        field: the setting that names the file.
        rows: the rows of data. Their cells are the known columns in order, and then the others that are filled.
        names: the header's name of each known column; empty if there is no header.
        is_named: whether a header leaves no doubt about which columns are the known ones.
        count: the whole number that stands alone above the rows; None if there is none.
    """

    path: str
    field: str
    separator: str
    rows: list[TextLine]
    comments: list[TextLine]
    names: list[str]
    is_named: bool
    count: int | None

    def make_error(self, row: TextLine, rule: str) -> UserError:
        """Return the error for a row that breaks a rule, or for the spreadsheet's error in it."""
        for cell in row.cells:
            if cell.startswith("#") and SPREADSHEET_ERROR.match(f"{cell},0"):  # some errors match only before a cell
                rule = f"has the spreadsheet's error {cell}: correct the cell, or delete the line"
        return UserError(f"line {row.line} of {self.field}={self.path} {rule}, got {row.text[:60]!r}", self.field)

    def parse_numbers(self, columns: slice) -> np.ndarray:
        """Return the numbers of some known columns, shape (rows, columns). Other cells give nan or infinity.

        Raises:
            UserError: if the numbers have other values with a decimal comma than with a decimal point, and both fit.
        """
        cells = [cell for row in self.rows for cell in row.cells[columns]]
        shape = len(self.rows), -1
        with suppress(ValueError):  # NumPy is many times faster on numbers that plainly have decimal points
            if self.separator == "," or not any(map(_THOUSANDS.fullmatch, cells)):
                return np.array(cells, dtype=float).reshape(shape)
        with_points = np.array([_parse_plain_number(cell, "point") for cell in cells]).reshape(shape)
        with_commas = np.array([_parse_plain_number(cell, "comma") for cell in cells]).reshape(shape)
        if np.isfinite(with_points).sum() < np.isfinite(with_commas).sum():
            return with_commas
        if np.isfinite(with_points).all() and np.isfinite(with_commas).all():
            for row, column in np.argwhere(with_points != with_commas):
                values = f"{with_points[row, column]:g} or {with_commas[row, column]:g}"
                fix = "remove the thousands separators, or add a zero as in 1.5000 if the mark is a decimal point"
                raise self.make_error(self.rows[row], f"has a number that may be {values}: {fix}")
        return with_points


def read_known_columns(path: str, field: str, patterns: Sequence[str], has_count: bool = False) -> KnownColumns:
    """Return the rows of a file that the setting `field` names.

    Args:
        patterns: for each known column, a regular expression for its usual names, in lower case and with blanks for _.
        has_count: whether a whole number may stand alone above the rows.

    Raises:
        UserError: if the file cannot be read, or its header names a known column twice.
    """
    separator, rows, comments = read_commented_rows(path, field)
    width = len(patterns)
    rows = [_split_again(row, width) for row in _drop_empty_columns(rows)]
    if _lacks_cell_above_row_numbers(rows, width):
        rows[0] = rows[0]._replace(cells=["", *rows[0].cells])
    start = _find_data(rows, patterns, has_count)
    count = next((parse_whole_number(row.cells[0]) for row in rows[:start] if _is_count(row)), None)
    header = _find_header(rows[:start], rows[start:], separator, width)
    header = header or _find_commented_header(comments, rows[start : start + 1], patterns)
    rows = rows[start:]
    if header is not None:  # joined files repeat it
        rows = [row for row in rows if row.cells != header.cells]
    names = header.cells if header else []
    positions = list(range(width))
    is_named = False
    if header is not None:
        positions, is_named = _choose_columns(header, patterns, f"{field}={path}")
        longer = next((row for row in rows if len(row.cells) > len(names)), None)
        is_named = is_named and longer is None
        if longer and positions != list(range(width)):
            sizes = f"has {len(longer.cells)} cells, and the header has {len(names)}"
            raise UserError(f"line {longer.line} of {field}={path} {sizes}: name every column", field)
    # These columns are not among a row's other cells: the known ones, and those with row numbers.
    left_out = {*positions, *(position for position, name in enumerate(names) if _has_row_numbers(name))}
    rows = [_order_cells(row, positions, left_out) for row in rows]
    known_names = [names[position] for position in positions] if names else []
    return KnownColumns(path, field, separator, rows, comments, known_names, is_named, count)


def parse_whole_number(cell: str) -> int | None:
    """Return the whole number >= 0 in a cell, which may be written as a float; None if it has none.

    >>> [parse_whole_number(cell) for cell in ("7", "7,0", "7.000e+00", "7.5", "-7", "7,000", "")]
    [7, 7, 7, None, None, None, None]
    """
    if not _WHOLE.fullmatch(cell) or ("," in cell and _THOUSANDS.fullmatch(cell)):
        return None
    value = Decimal(cell.replace(",", "."))
    return int(value) if value == value.to_integral_value() else None


def _parse_plain_number(cell: str, style: str) -> float:
    return math.inf if re.search("[%$€£¥]", cell) else number(cell, style)


def _split_again(row: TextLine, width: int) -> TextLine:
    """Split a row of numbers that is still one cell, because it has another separator than the rest of its file."""
    if len(row.cells) > 1:
        return row
    cells = re.split(r"\s*[,;]\s*|\s+", row.cells[0].rstrip(",;"))
    has_numbers = len(cells) >= width and all(cell[:1].isdigit() for cell in cells[:width])
    return row._replace(cells=cells) if has_numbers else row


def _drop_empty_columns(rows: list[TextLine]) -> list[TextLine]:
    """Return the rows without the columns that none of them fills, such as the margin of a spreadsheet."""
    width = max((len(row.cells) for row in rows), default=0)
    filled: set[int] = set()
    for row in rows:
        filled.update(position for position, cell in enumerate(row.cells) if cell)
        if len(filled) == width:
            return rows
    narrowed = []
    for row in rows:
        narrowed.append(row._replace(cells=[cell for position, cell in enumerate(row.cells) if position in filled]))
    return narrowed


def _lacks_cell_above_row_numbers(rows: list[TextLine], width: int) -> bool:
    """Return whether the first row is a header that is one cell short because the rows begin with their numbers.

    A header may also leave out a last column, such as the weights. But only pandas, with blanks as separators, indents
    the header alone. And only R's `write.table` quotes the header and the row numbers, and no other numbers.
    """
    if len(rows) < 2:
        return False
    header = rows[0]
    below = rows[1:]
    if len(header.cells) < width or any(len(row.cells) != len(header.cells) + 1 for row in below):
        return False
    if header.text.startswith('"'):
        quoted_cells = re.compile(rf'("[^"]*"[\s,;|]*){{{width}}}')
        is_marked = all(row.text.startswith('"') and not quoted_cells.match(row.text) for row in below)
    else:
        is_marked = bool(re.match(r" \S", header.text)) and not any(row.text.startswith(" ") for row in below)
    return is_marked and _is_heading(header._replace(cells=["", *header.cells]), width)


def _find_data(rows: list[TextLine], patterns: Sequence[str], has_count: bool) -> int:
    """Return the index of the first row below the title, the header and the count."""
    width = len(patterns)
    start = 0
    has_header = False
    for index, row in enumerate(rows[:HEAD]):  # first look for a header that has the usual names
        if len(row.cells) >= width and sum(cell[:1].isdigit() for cell in row.cells[:width]) >= 2:
            break  # a header below data has come from joining two files
        if all(_match_columns(row.cells, patterns)):
            start = index + 1
            has_header = True
            break
    may_count = has_count and not any(_is_count(row) for row in rows[:start])  # whether the count may still come
    for index in range(start, len(rows)):  # then skip the count, and a title and a header if none has been found
        row = rows[index]
        is_lone = row.text[-1] not in ",;|"  # below a header, "4," is a row that lacks a cell
        if may_count and _is_count(row) and (is_lone or not has_header):
            may_count = False
        elif has_header or not _is_heading(row, width):
            return index
        else:
            has_header = len(row.cells) >= width
    return len(rows)


def _is_count(row: TextLine) -> bool:
    return len(row.cells) == 1 and parse_whole_number(row.cells[0]) is not None


def _is_heading(row: TextLine, width: int) -> bool:
    """Return whether a row is a title or a header, and not data with a mistake."""
    if row.cells == ["", *map(str, range(max(width, len(row.cells) - 1)))]:  # pandas numbers columns that have no names
        return True
    cells = [cell for cell in row.cells if cell][:width]
    return all(cell[0].isalpha() and cell.lower() not in MISSING and not cell.startswith("Err:") for cell in cells)


def _find_header(above: list[TextLine], rows: list[TextLine], separator: str, width: int) -> TextLine | None:
    """Return the last row above the data with enough cells for a header. Blanks may also split a title into cells."""
    headings = [row for row in above if len(row.cells) >= width]
    if not headings:
        return None
    is_title = separator == BLANKS and all(len(row.cells) < len(headings[-1].cells) for row in rows)
    return None if is_title else headings[-1]


def _find_commented_header(comments: list[TextLine], first: list[TextLine], patterns: Sequence[str]) -> TextLine | None:
    """Return the last comment above the data, if it names their columns. `first` has their first row, if any."""
    above = [comment for comment in comments if first and comment.line < first[0].line]
    if not above:
        return None
    name = above[-1].cells[0].lstrip("#% ")
    cells = [name, *above[-1].cells[1:]] if name else above[-1].cells[1:]
    is_header = len(cells) == len(first[0].cells) and all(_match_columns(cells, patterns))
    return above[-1]._replace(cells=cells) if is_header else None


def _match_columns(names: Sequence[str], patterns: Sequence[str]) -> list[list[int]]:
    """Return the positions of the names that fit each pattern."""
    matches = []
    for pattern in patterns:
        matches.append([position for position, name in enumerate(names) if re.fullmatch(pattern, folded(name))])
    return matches


def _choose_columns(header: TextLine, patterns: Sequence[str], source: str) -> tuple[list[int], bool]:
    """Return the positions of the known columns, and whether no other choice is possible.

    A known column that has none of its usual names takes the first column that is left. A column with a name such as
    "index" is among those that are left, unless the first known column was found by its name.
    """
    matches = _match_columns(header.cells, patterns)
    taken = set[int]().union(*matches)
    left = []
    for position, name in enumerate(header.cells):
        is_left_out = _has_row_numbers(name) if matches[0] else is_unnamed(name)
        if not (position in taken or is_left_out or folded(name) == "weight"):
            left.append(position)
    where = f"line {header.line} of {source}"
    positions = []
    for match in matches:
        if len(match) > 1:
            both = " and ".join(header.cells[position] for position in match)
            raise UserError(f"{where} has the columns {both}, which may mean the same: rename all but one of them")
        if not (match or left):
            raise UserError(f"{where} must name {len(patterns)} columns of data, got {header.text[:60]!r}")
        positions.append(match[0] if match else left.pop(0))
    return positions, all(matches) or not left


def _has_row_numbers(name: str) -> bool:
    return is_unnamed(name) or bool(_ROW_NUMBERS.fullmatch(folded(name)))


def _order_cells(row: TextLine, positions: list[int], left_out: set[int]) -> TextLine:
    if len(row.cells) == len(positions) and positions == list(range(len(positions))):
        return row
    known_cells = [row.cells[position] if position < len(row.cells) else "" for position in positions]
    other_cells = [cell for position, cell in enumerate(row.cells) if cell and position not in left_out]
    return row._replace(cells=known_cells + other_cells)
