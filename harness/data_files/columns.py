"""Reads the columns of a table as text, from CSV, JSON Lines or Parquet. The format is detected from the content."""

from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Sequence
from contextlib import closing
from itertools import chain, islice
from pathlib import Path
from typing import NamedTuple

import numpy as np
lazy import pandas as pd
lazy from pandas import isna  # takes half a second, and workers get the parsed rows
lazy from pandas.api.types import infer_dtype

from harness.data_files.cells import TEXT, folded, listed, texts
from harness.data_files.csv_file import read_cells
from harness.data_files.frames import is_json, read_json, read_parquet
from harness.data_files.header import HEAD, POSITION, FirstRow, find_start, is_unnamed
from harness.data_files.text import read_lines
from harness.errors import UserError


class Columns(NamedTuple):
    """The cells of a file.

    Args:
        cells: an array of strings for each column that has a name, in the order of the file.
        lines: the line on which each row ends, or the row's number, from 1.
        header: the name of the column at each position; without a header, the position itself.
        counted: what `lines` counts, "line" or "row".
        typed: the columns that the file stores as numbers, whose cells have decimal points.
        notices: notes for the user about how the first lines were read.
    """

    path: Path
    separator: str
    cells: dict[str, np.ndarray]
    lines: np.ndarray
    header: Sequence[str] = ()
    has_header: bool = True
    counted: str = "line"
    typed: Collection[str] = ()
    notices: Sequence[str] = ()

    def place(self, row: int | np.integer) -> str:
        """Return the file and the line of a row, for messages."""
        return f"{self.path} {self.counted} {self.lines[row]}"

    def name(self, typed: str, field: str) -> str:
        """Return the name of the column that a setting refers to; see `names`."""
        return self.names([typed], field)[0]

    def names(self, typed: Iterable[str], field: str, by_position: bool = True) -> list[str]:
        """Return the columns that a user has `typed` in the setting `field`: by their folded name, or else by position.

        Raises:
            UserError: if there is no such column.
        """
        by_folded = {folded(name): name for name in reversed(self.cells)}
        names = []
        for reference in typed:
            name = reference if reference in self.cells else by_folded.get(folded(reference))
            count = len(self.header)
            if name is None and by_position and POSITION.fullmatch(reference) and -count <= int(reference) < count:
                name = self.header[int(reference)]
            if name not in self.cells and self.has_header:
                fix = f"use one of {listed(self.cells)}"
                raise UserError(f"{field}={reference} is not in the header of {self.path}: {fix}")
            if name is None:
                fix = f"give a position from 0 to {count - 1}, or -1 for the last"
                raise UserError(f"{field}={reference} is not a column of {self.path}, which has no header: {fix}")
            names.append(name)
        return names


def read_columns(path: Path, label: str, header: bool | None = None) -> Columns:
    """Read a file's columns. Empty rows and unnamed columns, such as pandas' index, are left out.

    Args:
        label: the name or the position of a column, which helps to find the header of a CSV file.
        header: whether a CSV file has a header; None to detect this from the rows.

    Raises:
        UserError: if the file cannot be read, or a CSV file lacks the label column or has rows of different lengths.
    """
    if (frame := read_parquet(path)) is not None:
        return _convert_frame(path, frame, "row")
    with closing(read_lines(path)) as lines:
        head = list(islice(lines, HEAD))
        if is_json(path, head):
            return _convert_frame(path, *read_json(path, head, chain(head, lines)))
        start = find_start(path, head, label, header)
        has_title = any(map(str.strip, head[: start.skipped]))
        return _read_csv_columns(path, chain(head[start.skipped :], lines), start, has_title)


def _read_csv_columns(path: Path, lines: Iterator[str], start: FirstRow, has_title: bool) -> Columns:
    header = start.cells if start.is_header else list(map(str, range(len(start.cells))))
    positions = _locate_named_columns(path, header)
    cells, ends = read_cells(path, lines, start, width=max(positions.values()) + 1)
    width = cells.shape[1]
    first_line = f"line {start.skipped + 1} of {path}"
    if start.is_header:
        notice = f"{first_line} is taken as the header: set problem.header=false if it is a sample"
        notices = [] if start.is_plain else [notice]
    else:
        width = np.flatnonzero((cells != "").any(axis=0))[-1] + 1  # rows may end with a separator
        title = "; the lines above it are left out" if has_title else ""
        notices = [f"{first_line} is taken as a sample, not as a header, and columns are numbered from 0{title}"]
    columns = {name: cells[:, i] for name, i in positions.items() if i < width}
    return Columns(path, start.separator, columns, ends, header[:width], start.is_header, notices=notices)


def _convert_frame(path: Path, frame: pd.DataFrame, counted: str) -> Columns:
    if frame.empty:
        raise UserError(f"{path} has no rows: export it again")
    header = texts(frame.columns.to_flat_index().to_numpy(object)).tolist()
    columns = {}
    positions = _locate_named_columns(path, header)
    values = frame.to_numpy(object)
    typed = set()
    is_missing = isna(values)
    values = np.where(is_missing, "", values)
    for name, i in positions.items():
        if infer_dtype(values[~is_missing[:, i], i]) in ("floating", "integer", "mixed-integer-float", "decimal"):
            typed.add(name)
            whole = [str(value).removesuffix(".0") for value in values[:, i].tolist()]  # 1.0 and 1 are one category
            columns[name] = np.array(whole, TEXT)
        else:
            columns[name] = texts(values[:, i])
    return Columns(path, ",", columns, frame.index.to_numpy(), header, True, counted, typed)


def _locate_named_columns(path: Path, header: Sequence[str]) -> dict[str, int]:
    """Return the position of each column that has a name."""
    positions = {name: i for i, name in enumerate(header) if not is_unnamed(name)}
    for name, count in Counter(header).items():
        if count > 1 and name in positions:
            raise UserError(f"{path} has two columns named {name}: rename one of them")
    if not positions:
        raise UserError(f"{path} has no column with a name: write names into its header")
    return positions
