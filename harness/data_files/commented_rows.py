"""Splits a text file with comments into rows of cells. It may have any separator, encoding and compression of a table.

A comment begins with # or %, at the start of a line or after its numbers. A spreadsheet's errors, such as #N/A, begin
with # too, but are cells.
"""

import csv
import re
from collections.abc import Iterator
from itertools import chain, islice
from pathlib import Path
from typing import NamedTuple

from harness.data_files.cells import cleaned
from harness.data_files.csv_file import read_next_row
from harness.data_files.header import BLANKS, HEAD, find_separator, tabbed
from harness.data_files.text import read_lines
from harness.errors import UserError

# Spreadsheet errors differ by language. Most end in ! or ?, as #WERT! does. A comment may look the same, so these
# count only beside another cell. Errors without ! or ? look like the comment #NODES, so they are listed one by one.
_MARKED_ERROR = r"\#[¡¿]?[A-ZÀ-ÞА-Я][A-ZÀ-ÞА-Я/0_]*[!?]"
SPREADSHEET_ERROR = re.compile(
    rf"""
    \#(N/[A-Z]|I/T|Н/Д|NV|SAKNAS|PUUTTUU|HIÁNYZIK|NENÍ_K_DISPOZICI|YOK|GETTING_DATA)\b
    | {_MARKED_ERROR}(?=\s*[,;|\#\d])     # before another cell
    | (?<=\S[,;|\t]){_MARKED_ERROR}\s*$   # as the last of several cells
    | \#\#\#+(?=[,;|\t]\s*\d)             # a cell that is too narrow for its number shows only hash signs
    """,
    re.VERBOSE,
)
_QUOTE_OR_MARK = re.compile(r'"[^"]*"|[#%]')
_NUMBERS = re.compile(r"""[-+\d\s.,;|eE"'{}]*""")  # text that has only numbers, separators, quotes and braces
_ATTRIBUTES = re.compile(r"\{'.*\}")  # networkx writes an edge's attributes as a dictionary, which may have commas


class TextLine(NamedTuple):
    """A line that is not empty.

    Args:
        line: the number of the line, from 1.
        text: the line as it is written, without the blanks at its end.
        cells: the cells, without the empty ones at the end.
    """

    line: int
    text: str
    cells: list[str]


class CommentedRows(NamedTuple):
    """The rows of a file, and the lines that are only comments, which are split in the same way."""

    separator: str
    rows: list[TextLine]
    comments: list[TextLine]


def read_commented_rows(path: str, field: str) -> CommentedRows:
    """Return the rows of a file that the setting `field` names.

    Raises:
        UserError: if the file cannot be read, or a quote is not closed.
    """
    lines = _read_named_file(path, field)
    contents = list(map(_remove_comment, lines))
    separator = _choose_separator(list(islice(filter(str.strip, contents), HEAD)))
    delimiter = "\t" if separator == BLANKS else separator
    remaining = map(tabbed, contents) if separator == BLANKS else iter(contents)
    rows = []
    comments = []
    number = 1
    for content in remaining:  # `_split_line` takes further lines from this iterator if a quoted cell spans them
        text = lines[number - 1].rstrip()
        try:
            cells, num_lines = _split_line(content, remaining, delimiter)
        except csv.Error as error:
            fix = "close each quote, and double inner ones"
            raise UserError(f"line {number} of {field}={path} is not CSV ({error}): {fix}", field) from error
        cells = _clean_cells(cells)
        if cells:
            rows.append(TextLine(number, text, cells))
        elif text.lstrip().startswith(("#", "%")):
            comments.append(
                TextLine(number, text, _clean_cells(text.split(None if separator == BLANKS else separator)))
            )
        number += num_lines
    return CommentedRows(separator, rows, comments)


def _split_line(line: str, following: Iterator[str], delimiter: str) -> tuple[list[str], int]:
    """Return the cells of the row that begins with a line, and the number of lines that its quotes span."""
    if '"' not in line:
        return line.split(delimiter), 1
    cells, taken = read_next_row(chain([line], following), delimiter)
    return cells, len(taken)


def _read_named_file(path: str, field: str) -> list[str]:
    file = Path(path).expanduser()
    if not file.exists() or file.is_dir():
        raise UserError(f"{field}={path} is no file: name a text file", field)
    try:
        return list(read_lines(file))
    except UserError as error:
        raise UserError(f"{field}={error}", field) from error


def _choose_separator(head: list[str]) -> str:
    """Return what `find_separator` finds, but prefer tabs to blanks in a regular table: blanks hide empty cells."""
    separator = find_separator(head)
    with_tabs = [line for line in head if "\t" in line]
    tab_counts = {line.count("\t") for line in with_tabs}
    is_regular = len(tab_counts) == 1 and not any(" " in line for line in with_tabs)
    prefers_tabs = is_regular and 2 * len(with_tabs) > len(head)
    return "\t" if separator == BLANKS and prefers_tabs else separator


def _remove_comment(line: str) -> str:
    r"""Return a line without its comment. A # or % within a name, or within quotes, begins no comment.

    >>> [_remove_comment(line) for line in ("0 1#back", "ann,0,5 # night", "shop #12,0,5", "#N/A,1", "#0,1")]
    ['0 1\n', 'ann,0,5 \n', 'shop #12,0,5', '#N/A,1', '\n']
    """
    line = _ATTRIBUTES.sub("{...}", line)
    for mark in _QUOTE_OR_MARK.finditer(line):
        before = line[: mark.start()]
        is_percentage = mark[0] == "%" and before[-1:].isdigit()
        if mark[0].startswith('"') or is_percentage:
            continue
        if SPREADSHEET_ERROR.match(line, mark.start()):
            return line
        stands_alone = before[-1:].isspace() and not line[mark.end() : mark.end() + 1].strip()  # as in "a # b"
        follows_numbers = _NUMBERS.fullmatch(before) or re.search(r"\d\s+$", before)  # as in "0 1#back" or "a 5 #b"
        if stands_alone or follows_numbers:
            return f"{before}\n"
    return line


def _clean_cells(cells: list[str]) -> list[str]:
    cells = list(map(cleaned, cells))
    for position, cell in enumerate(cells):
        if len(cell) > 1 and cell[0] == cell[-1] == "'":
            cells[position] = cell[1:-1]
    while cells and not cells[-1]:
        cells.pop()
    return cells
