"""Reads the cells of a CSV file as text, with pandas."""

import csv
import io
import re
from collections.abc import Iterator
from itertools import chain, islice
from pathlib import Path

import numpy as np
lazy import pandas as pd  # takes half a second, and workers get the parsed rows

from harness.data_files.cells import TEXT, check_room, texts
from harness.data_files.header import BLANKS, FirstRow, tabbed
from harness.errors import UserError

_CHUNK_ROWS = 256  # pandas parses at least this many rows at a time, and about `_CHUNK_CELLS` cells
_CHUNK_CELLS = 1 << 17
_TOTALS = ("total", "totals", "grand total", "sum")


def read_cells(path: Path, lines: Iterator[str], start: FirstRow, width: int) -> tuple[np.ndarray, np.ndarray]:
    """Return the first `width` cells of each row that is not empty, and the line on which each row ends.

    Args:
        lines: the lines of the file, from the table's first row on.

    Raises:
        UserError: if a row's length differs from the first row's, or there are no rows or too many.
    """
    lines, separator = (map(tabbed, lines), "\t") if start.separator == BLANKS else (lines, start.separator)
    num_header_rows = 1 if start.is_header else 0
    rows = islice(_check_rows(path, lines, separator, start, width), num_header_rows, None)
    options = {"header": None, "usecols": range(width), "dtype": object, "na_filter": False, "low_memory": False}
    options |= {"skipinitialspace": True, "skip_blank_lines": False}
    chunks = []
    ends = []
    while chunk := list(islice(rows, max(_CHUNK_ROWS, _CHUNK_CELLS // width))):
        text = "".join(row for _, row in chunk).encode()
        values = pd.read_csv(io.BytesIO(text), sep=separator, **options).to_numpy()
        # for ASCII, stripping equals `texts` and is faster
        cells = np.strings.strip(values.astype(TEXT)) if text.isascii() else texts(values)
        is_sample = (cells != "").any(axis=1)
        if start.is_header and not _may_repeat(start.cells, cells):
            # Concatenated files repeat the header. A row that ends like it stays only if another cell differs.
            suspects = np.flatnonzero(cells[:, -1] == start.cells[width - 1])
            is_sample[suspects] &= (cells[suspects] != start.cells[:width]).any(axis=1)
        chunks.append(cells if is_sample.all() else cells[is_sample])
        ends.append(np.array([end for end, _ in chunk])[is_sample])
        check_room(path, 2 * len(chunks) * chunks[0].nbytes)  # concatenating the chunks will copy them
    if not sum(map(len, ends)):
        raise UserError(f"{path} has a header and no rows: export it again")
    cells = np.concatenate(chunks)
    line_numbers = np.concatenate(ends)
    totals = (row for row, cell in enumerate(cells[:, 0].tolist()) if cell.lower().rstrip(":") in _TOTALS)
    if next(totals, None) == len(cells) - 1:  # the last row, and no other, begins with a word such as "total"
        raise UserError(f"{path} line {line_numbers[-1]} is a total, not a sample: delete it")
    return cells, line_numbers


def _may_repeat(header: list[str], cells: np.ndarray) -> bool:
    """Return whether a data row may equal the header, as with integer columns that are named 0, 1 and 2."""
    return "".join(header).isdecimal() and "".join(cells.ravel().tolist()).isdecimal()


def _check_rows(
    path: Path, lines: Iterator[str], separator: str, start: FirstRow, width: int
) -> Iterator[tuple[int, str]]:
    """Yield the number of each row's last line, and its text.

    This check is needed because pandas would pad short rows, join the rows between two stray quotes, and report no line
    numbers.
    """
    end = start.skipped
    length = len(start.cells)
    for line in lines:
        if '"' not in line and line.count(separator) == length - 1:  # a plain row needs no parser
            end += 1
            yield end, line
            continue
        try:
            cells, taken = read_next_row(chain([line], lines), separator)
        except csv.Error as error:
            fix = "close each quote, and double inner ones"
            raise UserError(f"{path} line {end + 1} is not CSV ({error}): {fix}") from error
        end += len(taken)
        if len(cells) >= width and not "".join(cells[length:]).strip():  # no needed cell is missing, extras are empty
            yield end, "".join(taken)
        elif "".join(cells).strip():  # an empty row of any length is skipped
            first = "the header" if start.is_header else f"line {start.skipped + 1}"
            fix = "complete or delete the line, and quote cells that contain the separator"
            raise UserError(f"{path} line {end} has {len(cells)} cells, and {first} has {length}: {fix}")


def read_next_row(lines: Iterator[str], separator: str) -> tuple[list[str], list[str]]:
    """Return the cells of the next row, and the lines that it spans.

    Raises:
        csv.Error: if a quote is not closed.
    """
    taken: list[str] = []

    def trim_line(line: str) -> str:
        """Record a line that the parser takes, and drop blanks after closing quotes, which a strict parser refuses."""
        taken.append(line)
        return re.sub(rf'" +(?=[{separator}]|$)', '"', line) if '" ' in line else line

    return next(csv.reader(map(trim_line, lines), delimiter=separator, skipinitialspace=True, strict=True)), taken
