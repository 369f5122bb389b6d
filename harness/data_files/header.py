"""Finds the separator of a CSV file, the line in which its table begins, and whether that line is a header.

The label is the column to predict, which `problem.label` gives by its name or its position. The header is the first row
that has the label's name, unless that row looks like the samples below it. If the label is a position, the first row is
a header if it has text above columns of numbers.
"""

import csv
import math
import re
from collections import Counter
from collections.abc import Sequence
from contextlib import suppress
from itertools import dropwhile, islice, pairwise, zip_longest
from pathlib import Path
from typing import Literal, NamedTuple

from harness.data_files.cells import cleaned, folded, listed, number
from harness.errors import UserError

HEAD = 100  # the number of lines to search for the header, since a title may precede it
BLANKS = " "  # the separator that stands for any run of blanks and tabs
POSITION = re.compile(r"-?[0-9]{1,9}")
_SEPARATORS = ",;\t|" + BLANKS
_BY_RARITY = "\t;|," + BLANKS  # the later separators occur more often inside cells, as decimal commas do
_NUMBER = re.compile(r"[-+$]?(\d{1,3}([.,]\d{3})*|\d*)[.,]?\d+([eE][-+]?\d+| ?[a-z%]+)?")
_COMPARED = 200  # the number of columns that are inspected to detect a header, half at each end

_Verdict = Literal["header", "probably header", "sample"]


class FirstRow(NamedTuple):
    """The first row of a table, or any row that this module considers for that role.

    Args:
        skipped: the number of lines above the row.
        is_plain: whether the row is clearly a header, so that the user needs no notice.
    """

    separator: str
    skipped: int
    cells: list[str]
    is_header: bool = True
    is_plain: bool = False


class _Evidence(NamedTuple):
    """How a row compares with the rows below it.

    Args:
        names: the number of the row's cells that are text above a column of numbers.
        numbers: the row's cells that are numbers.
        outliers: how many of these numbers lie far from all numbers below them.
        repeated: the row's texts that occur again in their column.
    """

    names: int
    numbers: list[float]
    outliers: int
    repeated: set[str]


def tabbed(line: str) -> str:
    """Return a line with one tab in place of each run of blanks outside of quotes."""
    return re.sub(r'("[^"]*")|[ \t]+', lambda match: match[1] or "\t", line.strip()) + "\n"


def is_unnamed(name: str) -> bool:
    """Return whether a cell of a header gives its column no name, as above the row numbers of pandas and R."""
    return not name or bool(re.fullmatch(r"Unnamed: \d+", name))


def find_separator(head: Sequence[str]) -> str:
    """Return the separator of a table with these first lines; a comma if no line has several cells."""
    table = _choose_table({separator: _split_rows(head, separator) for separator in _SEPARATORS})
    return table[0].separator if table else ","


def find_start(path: Path, head: Sequence[str], label: str, header: bool | None) -> FirstRow:
    """Return the first row of the table in a file with these first lines.

    Args:
        label: the name or the position of a column.
        header: whether the table has a header; None to detect this from the rows.

    Raises:
        UserError: if there is no table, the label is in no header, or the first row may be a header or a sample.
    """
    rows = {separator: _split_rows(head, separator) for separator in _SEPARATORS}
    table = _choose_table(rows)
    # Case 1: a row has the label in a cell. It is the header, unless it looks like a sample.
    if header is not False and (label_row := _find_label_row(rows, label, table)):
        is_first = not table or label_row.skipped <= table[0].skipped  # no row of the table lies above it
        below = [row for row in rows[label_row.separator] if row.skipped > label_row.skipped]
        verdict = "header" if header and is_first else _judge_label_row(label_row, below, label, is_first)
        if verdict == "sample" and is_first and _is_only_a_name(label_row, below, label):
            verdict = "probably header"
        if verdict != "sample":
            _check_position(path, label_row, label, header)
            return label_row._replace(is_plain=verdict == "header")
    # Case 2: no header has the label, so it must be a position, and the table begins with its first row.
    if not table:
        raise UserError(f"{path} has no header of several columns: separate them by commas, semicolons, tabs or |")
    is_header = _is_header(table[0], table[1:]) if header is None else header
    where = f"{path} line {table[0].skipped + 1}"
    if POSITION.fullmatch(label):
        if is_header is None:
            raise UserError(f"{where} may be a header or a sample: set problem.header=true or problem.header=false")
        return table[0]._replace(is_header=is_header, is_plain=bool(header))
    if is_header is False:
        fix = f"give the column's position, from 0 to {len(table[0].cells) - 1}"
        fix += "" if header is False else f", or set problem.header=true if line {table[0].skipped + 1} is one"
        raise UserError(f"problem.label={label} is a name, and {path} has no header: {fix}")
    raise UserError(f"problem.label={label} is not in the header of {path}: use one of {listed(table[0].cells)}")


def _split_rows(head: Sequence[str], separator: str) -> list[FirstRow]:
    """Return the rows that have several cells with this separator."""
    lines, delimiter = (list(map(tabbed, head)), "\t") if separator == BLANKS else (head, separator)
    rows = []
    skipped = 0
    while skipped < len(lines):
        reader = csv.reader(lines[skipped:], delimiter=delimiter, skipinitialspace=True)
        with suppress(csv.Error):
            if len(cells := list(map(cleaned, next(reader)))) > 1 and any(cells):
                rows.append(FirstRow(separator, skipped, cells))
        has_found_row = bool(rows) and rows[-1].skipped == skipped
        skipped += reader.line_num if has_found_row else 1  # a row with quotes may span several lines
    return rows


def _choose_table(rows: dict[str, list[FirstRow]]) -> list[FirstRow]:
    """Return the best table that a separator gives. Each separator's table is its rows of the most frequent length."""
    tables = []
    for candidates in filter(None, rows.values()):
        counts = Counter(len(row.cells) for row in candidates)
        _, width = max((count, width) for width, count in counts.items())
        table = [row for row in candidates if len(row.cells) == width]
        tables.append(list(dropwhile(lambda row: _count_filled(row) == 1, table)))  # without the lines of a title

    def rate_table(table: list[FirstRow]) -> tuple[bool, float, int]:
        """Prefer a table with nearly the most rows, then more numbers in its last rows, then a rarer separator."""
        separator = table[0].separator
        cells = [cell for row in table[-5:] for cell in _take_ends(row.cells)]
        numbers: float = sum(len(cell) < 40 and bool(_NUMBER.fullmatch(cell)) for cell in cells)
        if separator == BLANKS:  # splitting at blanks also finds numbers inside texts, so these numbers count little
            has_commas = any("," in cell for cell in cells)  # then commas give as many numbers, so break the tie
            if numbers == len(cells):
                numbers += 0.5 if has_commas else 0.0
            else:
                numbers = 0.5 if 2 * numbers > len(cells) else 0.0
        is_regular = len(table) >= 0.8 * max(map(len, tables))
        return is_regular, numbers / len(table[-5:]), -_BY_RARITY.index(separator)

    return max(filter(None, tables), key=rate_table, default=[])


def _find_label_row(rows: dict[str, list[FirstRow]], label: str, table: list[FirstRow]) -> FirstRow | None:
    """Return the first row that has the label in a cell. Rows split at blanks count only if the table is."""
    candidates = [row for separator in _SEPARATORS[:-1] for row in rows[separator]]
    candidates.sort(key=lambda row: (row.skipped, -_count_filled(row)))
    if table and table[0].separator == BLANKS:
        candidates += table
    for row in candidates:
        if _count_filled(row) > 1 and folded(label) in map(folded, row.cells):
            return row
    return None


def _judge_label_row(row: FirstRow, below: list[FirstRow], label: str, is_first: bool) -> _Verdict:
    """Judge a row that has the label in a cell, by the rows below it. `is_first` says whether it begins the table."""
    evidence = _gather_evidence(row, below)
    is_number = math.isfinite(_parse_number(label))
    if is_number and not is_first:  # a label such as 2020 must be too large for a position, and be in a series
        is_in_series = evidence.names and _is_series(evidence.numbers)
        if not (_parse_number(label) > len(row.cells) and is_in_series):
            return "sample"
    # Names above columns of numbers show a header. If the label may be a position, they must outnumber numbers.
    may_be_position = POSITION.fullmatch(label) and int(label) <= len(row.cells)
    if evidence.names > (len(evidence.numbers) if may_be_position else 0):
        return "header"
    is_value = is_number or folded(label) in map(folded, evidence.repeated)  # the label may be a value of a sample
    header_verdict: _Verdict = "probably header" if is_value else "header"
    if not evidence.numbers:  # a first row is a sample if all its texts recur below, and a later row if any does
        is_sample = evidence.repeated >= set(_take_ends(row.cells)) - {""} or (evidence.repeated and not is_first)
        return "sample" if is_sample else header_verdict
    # A series of numbers, such as years or wavelengths, names columns, unless the next row is a series too.
    is_next_series = below and _is_series(_gather_evidence(below[0], []).numbers)
    is_series = _is_series(evidence.numbers) and not is_next_series
    if is_series or 2 * evidence.outliers > len(evidence.numbers):  # or most numbers are unlike those below them
        return header_verdict
    return "sample" if is_value or not is_first else "probably header"


def _is_only_a_name(row: FirstRow, below: list[FirstRow], label: str) -> bool:
    """Return whether a label is neither a position nor a value that the rows below have too."""
    is_position = POSITION.fullmatch(label) and int(label) <= len(row.cells)
    is_value = math.isfinite(_parse_number(label)) and not label.isdecimal()
    is_repeated = any(folded(label) in map(folded, _take_ends(other.cells)) for other in below)
    return not (is_position or is_value or is_repeated)


def _is_header(row: FirstRow, below: list[FirstRow]) -> bool | None:
    """Return whether the first row is a header, without help from the label; None if the rows do not show it."""
    evidence = _gather_evidence(row, below)
    if evidence.names:
        return True if evidence.names > len(evidence.numbers) else None
    if row.cells == list(map(str, range(len(row.cells)))):  # pandas' default column names
        return None
    is_mostly_repeated = 2 * len(evidence.repeated) > len(set(_take_ends(row.cells)))
    return False if evidence.numbers or is_mostly_repeated else None


def _check_position(path: Path, row: FirstRow, label: str, header: bool | None) -> None:
    """Refuse a label that is the name of one column and the position of another, unless the user has chosen."""
    if header or not POSITION.fullmatch(label) or not 0 <= int(label) < len(row.cells):
        return
    # A file saved by pandas may have an unnamed index column first.
    if label not in row.cells[int(label) : int(label) + 1 + (row.cells[0] == "")]:
        cause = f"problem.label={label} may be a name in line {row.skipped + 1} of {path}, or a position"
        fix = f"set problem.header=true for the name, or problem.label={int(label) - len(row.cells)} for the position"
        raise UserError(f"{cause}: {fix}")


def _gather_evidence(row: FirstRow, below: list[FirstRow]) -> _Evidence:
    """Compare each cell of a row with its column. `_parse_number` gives nan for missing cells, and inf for text."""
    rows_below = (_take_ends(other.cells[: len(row.cells)]) for other in below if other.cells != row.cells)
    names = 0
    numbers = []
    outliers = 0
    repeated = set()
    for cell, *column in islice(zip_longest(_take_ends(row.cells), *rows_below, fillvalue=""), _COMPARED):
        values = [value for value in map(_parse_number, column) if not math.isnan(value)]
        low = min(values, default=math.inf)
        high = max(values, default=math.inf)  # it is finite only if the column has numbers and no text
        if math.isfinite(cell_value := _parse_number(cell)):
            numbers.append(cell_value)
            is_near = 2 * low - high <= cell_value <= 2 * high - low  # the column's range, widened by itself each way
            outliers += len(values) >= 3 and high < math.inf and not is_near
        elif cell in column:
            repeated |= {cell} - {""}
        else:
            names += math.isinf(cell_value) and high < math.inf  # text above a column of numbers
    return _Evidence(names, numbers, outliers, repeated)


def _is_series(numbers: list[float]) -> bool:
    """Return whether the first numbers rise in steps of 1, or are three or more with equal steps other than 0."""
    steps = {round(after - before, 9) for before, after in pairwise(numbers[: _COMPARED // 4])}
    is_evenly_spaced = len(numbers) > 2 and len(steps) == 1 and steps != {0}
    return steps == {1} or is_evenly_spaced


def _parse_number(cell: str) -> float:
    return value if math.isfinite(value := number(cell, "point")) else number(cell, "comma")


def _take_ends(cells: list[str]) -> list[str]:
    """Return the cells of a row that are inspected: all of them, or those at both ends of a very long row."""
    return cells if len(cells) <= _COMPARED else cells[: _COMPARED // 2] + cells[-_COMPARED // 2 :]


def _count_filled(row: FirstRow) -> int:
    return len(row.cells) - row.cells.count("")
