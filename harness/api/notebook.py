"""Keeps a notebook's cell from showing a summary twice: once when the run ends, and again as the cell's value."""

import sys
from weakref import WeakKeyDictionary

_printing_cells: WeakKeyDictionary[object, int | None] = WeakKeyDictionary()


def note_printed(result: object) -> None:
    """Record that the current cell has printed the summary of a run or a sweep."""
    _printing_cells[result] = _get_cell_number()


def print_once(result: object) -> None:
    """Print a result or a comparison, unless the current cell has printed its summary already."""
    number = _get_cell_number()
    if number is None or _printing_cells.get(result) != number:
        print(result)


def _get_cell_number() -> int | None:
    """Return the execution count of IPython; None in any other interpreter."""
    shell = sys.modules["IPython"].get_ipython() if "IPython" in sys.modules else None
    return None if shell is None else int(shell.execution_count)
