"""Lays out texts in columns for a terminal."""

from collections.abc import Sequence

from rich.table import Table as Grid
from rich.text import Text

from harness.compare.reading.labels import format_label

# the colours of verdicts in the terminal; the HTML page uses colours for algorithms
COLOURS = {"agrees": "green", "within": "green", "off": "red"}
BOLD = "bold"  # the style of a row that the conclusion recommends
_NAMES = ("algorithm", "hardware")  # headers of the columns that are wrapped on a narrow terminal


def lay_out_grid(rows: Sequence[dict[str, str]]) -> Grid:
    """Return a table without its empty columns.

    Args:
        rows: cells by the headers of their columns; a header that ends in a space belongs to a left-aligned column.
    """
    grid = Grid(box=None, padding=(0, 1, 0, 0), pad_edge=False, header_style="dim")
    headers = [header for header in rows[0] if any(row[header] for row in rows)]
    for header in headers:
        is_name = header in _NAMES
        is_left = is_name or header.endswith(" ")
        grid.add_column(header, justify="left" if is_left else "right", no_wrap=not is_name, overflow="fold")
    for row in rows:
        cells = []
        for header in headers:
            text = row[header]
            if header in _NAMES:
                text = format_label(text)
            cells.append(Text(text, style=_choose_colour(text)))
        grid.add_row(*cells)
    return grid


def _choose_colour(text: str) -> str:
    for verdict, colour in COLOURS.items():
        if f"% {verdict}" in text:
            return colour
    return ""
