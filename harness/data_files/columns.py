"""Reads the columns of a CSV file as text. The header is the first row that has the name of the label column."""

import codecs
import csv
import re
import unicodedata
from collections.abc import Iterator
from itertools import chain, islice
from pathlib import Path
from typing import NamedTuple

import numpy as np

from harness.data_files.text import opened
from harness.environment.limits import free_bytes
from harness.errors import UserError

_SEPARATORS = ",;\t|"
_HEAD = 100  # lines in which to search for the header, since there may be a title above it
_CHUNK = 4096  # rows that are Python objects at a time
_TEXT = np.dtypes.StringDType()
_INVISIBLE = dict.fromkeys(map(ord, "\ufeff\u200b\u200e\u200f\x1a"))


def _as_windows_1252(error: UnicodeError) -> tuple[str, int]:
    """Decode bytes that are not UTF-8 as Excel writes them in western languages."""
    assert isinstance(error, UnicodeDecodeError)
    return error.object[error.start : error.end].decode("cp1252", "backslashreplace"), error.end


codecs.register_error("windows-1252", _as_windows_1252)


class Columns(NamedTuple):
    """The cells of a file.

    Args:
        cells: an array of strings for each column that has a name, in the order of the file.
        lines: the line on which each row ends, from 1.
    """

    path: Path
    separator: str
    cells: dict[str, np.ndarray]
    lines: np.ndarray

    def name(self, typed: str, field: str) -> str:
        """Return the name of the column that a setting means, whatever its case and blanks."""
        for name in self.cells:
            if name == typed or (typed not in self.cells and folded(name) == folded(typed)):
                return name
        raise _no_column(field, typed, self.path, [*self.cells])


def folded(name: str) -> str:
    """Return a column's name normalised for comparison, ignoring case and blanks.

    >>> folded(" Sale_Price") == folded("sale  price")
    True
    """
    return re.sub(r"[\s_]+", " ", _clean(name)).casefold()


def read_columns(path: Path, label: str) -> Columns:
    """Return the columns of a file, without empty rows and columns without a name, such as the index of pandas.

    Raises:
        UserError: if it cannot be read, lacks the label column, or has a row of another length than the header.
    """
    lines = _lines(path)
    head = [*islice(lines, _HEAD)]
    skipped, separator = _find_header(path, head, label)
    rows = _rows(path, chain(head[skipped:], lines), separator, skipped)
    header = next(rows)[1]
    named = [(name, i) for i, name in enumerate(header) if name and not re.fullmatch(r"Unnamed: \d+", name)]
    for name in (name for name, _ in named if header.count(name) > 1):
        raise UserError(f"{path} has two columns named {name}: rename one of them")
    chunks, numbers = [], []
    rows = _checked(path, rows, header, width=named[-1][1] + 1)
    while chunk := [*islice(rows, _CHUNK)]:
        numbers.append(np.array([number for number, _ in chunk]))
        chunks.append(np.array([row for _, row in chunk], _TEXT))
        if 2 * len(chunks) * chunks[0].nbytes > free_bytes():
            raise UserError(f"{path} does not fit in memory: take fewer rows, or read it in a dataset (problem=custom)")
    if not chunks:
        raise UserError(f"{path} has a header and no rows: export it again")
    cells = {name: np.concatenate([each[:, i] for each in chunks]) for name, i in named}
    return Columns(path, separator, cells, np.concatenate(numbers))


def _lines(path: Path) -> Iterator[str]:
    with opened(path, errors="windows-1252") as (_, text):
        yield from (line if line.isascii() and "\x1a" not in line else line.translate(_INVISIBLE) for line in text)


def _clean(cell: str) -> str:
    return cell.strip() if cell.isascii() else unicodedata.normalize("NFC", " ".join(cell.split()))


def _find_header(path: Path, head: list[str], label: str) -> tuple[int, str]:
    """Return the number of lines above the header, and the separator."""
    candidates = []
    for skipped in range(len(head)):
        for separator in _SEPARATORS:
            try:
                cells = next(csv.reader(head[skipped:], delimiter=separator, skipinitialspace=True))
            except csv.Error:
                continue
            names = [name for name in map(_clean, cells) if name]
            candidates.append((len(names) > 1 and folded(label) in map(folded, names), names, skipped, separator))
        has_label, _, _, separator = max(candidates or [(False, [], 0, "")], key=lambda each: (each[0], len(each[1])))
        if has_label:
            return skipped, separator
    names = max((each[1] for each in candidates), key=len, default=[])
    if len(names) < 2:
        raise UserError(f"{path} has no header of several columns: separate them by commas, semicolons, tabs or |")
    raise _no_column("problem.label", label, path, names)


def _no_column(field: str, typed: str, path: Path, names: list[str]) -> UserError:
    listed = " ".join(", ".join(names if len(names) <= 20 else [*names[:10], "...", *names[-10:]]).split())
    return UserError(f"{field}={typed} is not in the header of {path}: use one of {listed}")


def _rows(path: Path, lines: Iterator[str], separator: str, skipped: int) -> Iterator[tuple[int, list[str]]]:
    """Yield the line number and the cells of each row that is not empty."""
    trimmed = (re.sub(rf'" +(?=[{separator}]|$)', '"', line) if '" ' in line else line for line in lines)
    reader, end = csv.reader(trimmed, delimiter=separator, skipinitialspace=True, strict=True), skipped
    try:
        for cells in reader:
            end = skipped + reader.line_num
            if any(row := [*map(_clean, cells)]):
                yield end, row
    except csv.Error as error:
        raise UserError(
            f"{path} line {end + 1} is not CSV ({error}): close each quote, and double inner ones"
        ) from error


def _checked(
    path: Path, rows: Iterator[tuple[int, list[str]]], header: list[str], width: int
) -> Iterator[tuple[int, list[str]]]:
    """Yield the first `width` cells of each row, without the repeated headers of files that were concatenated."""
    totals = []
    number = 0
    for number, row in rows:
        if len(row) < width or any(row[len(header) :]):
            fix = "complete or delete the line, and quote cells that contain the separator"
            raise UserError(f"{path} line {number} has {len(row)} cells, and the header has {len(header)}: {fix}")
        if row[0].lower().rstrip(":") in ("total", "totals", "grand total", "sum"):
            totals.append(number)
        if row != header:
            yield number, row[:width]
    if totals == [number]:
        raise UserError(f"{path} line {number} is a total, not a sample: delete it")
