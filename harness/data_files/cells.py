"""Reads the numbers in the columns of a CSV file, with a decimal point or a decimal comma."""

import re
from collections.abc import Collection
from contextlib import suppress

import numpy as np

from harness.data_files.columns import Columns
from harness.errors import UserError

MISSING = frozenset({"", "?", "na", "n/a", "#n/a", "<na>", "nan", "null", "\\n"})  # in lower case
_NO_NUMBER = MISSING | {"none", "-", "--", "–", "—", ".", "n.a."}  # among text, these may be categories
_MARKS = {"point": (".", ","), "comma": (",", ".")}  # the separators of decimals and of thousands
_NUMBERS = {
    style: re.compile(rf"[-+]?(?=[{mark}]?\d)(\d*|[1-9]\d{{0,2}}([{group}' ]\d{{3}})+)([{mark}]\d*)?(e[-+]?\d+)?")
    for style, (mark, group) in _MARKS.items()
}
_SYMBOLS = str.maketrans("−’", "-'", "$€£¥")


def number(cell: str, style: str) -> float:
    """Return the number in a cell; nan if it is missing, and infinity if it is not a number in this style.

    >>> number("1.234,5 €", "comma"), number("12%", "point"), number("N/A", "point"), number("1,5", "point")
    (1234.5, 0.12, nan, inf)
    """
    if (text := cell.lower()) in _NO_NUMBER:
        return np.nan
    if not _NUMBERS[style].fullmatch(text := text.translate(_SYMBOLS).removesuffix("%").strip()):
        return np.inf
    mark, group = _MARKS[style]
    value = float(text.replace(group, "").replace("'", "").replace(" ", "").replace(mark, "."))
    return value / 100 if cell.endswith("%") else value


def numeric_columns(
    table: Columns, names: Collection[str], decimal: str, required: bool, usual: Collection[str] = ()
) -> tuple[dict[str, np.ndarray], set[str]]:
    """Read those of these columns in which most cells are numbers.

    Args:
        decimal: "point", "comma", or "auto" for the one that fits the column or else the other columns.
        required: whether all of these columns must have numbers.
        usual: the decimal separators of a related file, which count if this one shows none.

    Returns:
        the columns as float64, with nan for missing cells, and the decimal separators that the file has shown.

    Raises:
        UserError: if such a column also has text, or its decimal separator is ambiguous.
    """
    readings = {name: found for name in names if (found := _readings(table, name, decimal, required))}
    proven = {style for found in readings.values() if len(found) == 1 for style in found} or set(usual)
    return {name: _chosen(table, name, found, proven) for name, found in readings.items()}, proven


def _readings(table: Columns, name: str, decimal: str, required: bool) -> dict[str, np.ndarray]:
    """Return the values of a column in each style that fits all its cells; nothing for a column of text."""
    cells = table.cells[name]
    with suppress(ValueError):  # NumPy is many times faster on a column that plainly has decimal points
        values = np.where(cells == "", "nan", cells).astype(np.float64)
        has_points = any("." in cell and np.isinf(number(cell, "comma")) for cell in cells[:100].tolist())
        if decimal != "comma" and has_points and not np.isinf(values).any():
            return {"point": values}
    distinct, index = numbered_texts(cells)
    found = {style: np.array([number(cell, style) for cell in distinct])[index] for style in _MARKS}
    allowed = {style: values for style, values in found.items() if decimal in ("auto", style)}
    if fitting := {style: values for style, values in allowed.items() if not np.isinf(values).any()}:
        return fitting
    is_text = np.isinf(found["point"]) & np.isinf(found["comma"])
    if not required and 2 * is_text.sum() >= (~np.isnan(found["point"])).sum():
        return {}
    row = min(map(np.isinf, allowed.values()), key=np.sum).argmax()
    fix = "correct it, or list the column in problem.categorical or problem.ignore"
    fix = fix if is_text[row] else f"use one decimal separator, which fits problem.decimal={decimal}"
    raise UserError(f"{table.path} line {table.lines[row]} has {cells[row]!r:.40} among the numbers of {name}: {fix}")


def numbered_texts(cells: np.ndarray) -> tuple[list[str], np.ndarray]:
    """Return the distinct texts, sorted, and the index of each cell among them."""
    texts = cells.tolist()
    index = {text: i for i, text in enumerate(sorted(set(texts)))}
    return [*index], np.array([index[text] for text in texts], np.int64)


def _chosen(table: Columns, name: str, readings: dict[str, np.ndarray], proven: set[str]) -> np.ndarray:
    first, *others = readings.values()
    if not others or np.array_equal(first, others[0], equal_nan=True):
        return first
    if len(proven) == 1:
        return readings[next(iter(proven))]
    row = np.flatnonzero(np.nan_to_num(first - others[0]))[0]
    if table.separator == "," and "," not in table.cells[name][row]:
        return readings["point"]
    raise UserError(
        f"{table.path} line {table.lines[row]} has {table.cells[name][row]} in {name}, which may be {first[row]:g} or "
        f"{others[0][row]:g}: set problem.decimal=point or problem.decimal=comma"
    )
