"""Parses the cells of a table as text, or as numbers with a decimal point or a decimal comma."""

import re
import unicodedata
from collections import Counter
from collections.abc import Collection, Iterable
from contextlib import suppress
from pathlib import Path

import numpy as np

from harness.environment.limits import free_bytes
from harness.errors import UserError
lazy from harness.data_files.columns import Columns

# Spellings of a missing value, in lower case.
MISSING = frozenset({"", "?", "na", "n/a", "#n/a", "<na>", "nan", "null", "\\n"})
# Missing in a column of numbers; in a column of text these may be categories.
NO_NUMBER = MISSING | {"none", "-", "--", "–", "—", ".", "n.a."}
_MARKS = {"point": (".", ","), "comma": (",", ".")}  # the separators of decimals and of thousands
_NUMBERS = {  # the pattern of a number in each style, such as 1,234.5 or 1.234,5
    style: re.compile(rf"[-+]?(?=[{mark}]?\d)(\d*|[1-9]\d{{0,2}}([{group}' ]\d{{3}})+)([{mark}]\d*)?(e[-+]?\d+)?")
    for style, (mark, group) in _MARKS.items()
}
_SYMBOLS = str.maketrans("−’", "-'", "$€£¥")  # makes typographic signs plain, and deletes currencies
# A code, such as `B/7 12`, has digits and a letter, or is like `123-4567`. `ca. 12` and `12 kg` are no codes.
_CODE = re.compile(r"(?![a-z.]+ \d+$|[\d.,]+ \D+$)(?=.*\d)(?=.*[A-Za-z]|\d{3,}[-/]\d{4})")
# This matches the end of a column's name that suggests identifiers, as in `order_id`, `Invoice No.` and `userId`.
_ID_NAME = re.compile(r"(\b|_)(?i:id|no|nr|code|key|sku|ticket|invoice|serial|zip|postcode)\.?$|[a-z](ID|Id|No|Code)$")
TEXT = np.dtypes.StringDType()
FEW = 20  # a column with at most this many different values may be categories, whatever they look like


def cleaned(cell: str) -> str:
    """Strip a cell, and normalise the Unicode form of its accents and unusual whitespace."""
    return cell.strip() if cell.isascii() else unicodedata.normalize("NFC", " ".join(cell.split()))


def texts(values: np.ndarray) -> np.ndarray:
    """Return an array of objects as an array of cleaned strings."""
    strings = [cleaned(str(value)) for value in values.ravel().tolist()]
    return np.array(strings, TEXT).reshape(values.shape)


def folded(name: str) -> str:
    """Return a column's name normalised for comparison, ignoring case and blanks.

    >>> folded(" Sale_Price") == folded("sale  price")
    True
    """
    return re.sub(r"[\s_]+", " ", cleaned(name)).casefold()


def listed(names: Iterable[str]) -> str:
    """Format names for a message. A long list shows only its first and last names."""
    nonempty = [name for name in names if name]
    return " ".join(", ".join(nonempty if len(nonempty) <= 20 else [*nonempty[:10], "...", *nonempty[-10:]]).split())


def check_room(path: Path, needed_bytes: int) -> None:
    """Refuse a table that needs more memory than is free."""
    if needed_bytes > free_bytes():
        raise UserError(f"{path} does not fit in memory: take fewer rows, or read it in a dataset (problem=custom)")


def number(cell: str, style: str) -> float:
    """Return the number in a cell; nan if it is missing, and infinity if it is not a number in this style.

    >>> number("1.234,5 €", "comma"), number("12%", "point"), number("N/A", "point"), number("1,5", "point")
    (1234.5, 0.12, nan, inf)
    """
    if (text := cell.lower()) in NO_NUMBER:
        return np.nan
    if not _NUMBERS[style].fullmatch(text := text.translate(_SYMBOLS).removesuffix("%").strip()):
        return np.inf
    mark, group = _MARKS[style]
    value = float(text.replace(group, "").replace("'", "").replace(" ", "").replace(mark, "."))
    return value / 100 if cell.endswith("%") else value


def numeric_columns(
    table: Columns, names: Collection[str], decimal: str, required: bool, usual: Collection[str] = ()
) -> tuple[dict[str, np.ndarray], set[str]]:
    """Parse the named columns in which most cells are numbers, except columns of codes like `4711` and `B/7 12`.

    Args:
        decimal: the style, "point" or "comma"; or "auto" for the one that fits the column, or else the other columns.
        required: whether all of these columns must have numbers.
        usual: the styles of a related file, which are used if no column of this file proves a style.

    Returns:
        the columns as float64, with nan for missing cells, and the styles that this file proves, or else `usual`.

    Raises:
        UserError: if a column of numbers also has text, or its decimal separator is ambiguous.
    """
    readings = {}  # for each column of numbers, its values in every style that fits
    proven: set[str] = set()  # the styles that are the only fit for some column
    for name in names:
        if by_style := _parse_in_each_style(table, name, decimal, required):
            readings[name] = by_style
            if len(by_style) == 1 and name not in table.typed:  # `typed` columns are stored as numbers, not as text
                proven.update(by_style)
    proven = proven or set(usual)
    return {name: _choose_reading(table, name, by_style, proven) for name, by_style in readings.items()}, proven


def _parse_in_each_style(table: Columns, name: str, decimal: str, required: bool) -> dict[str, np.ndarray]:
    """Return a column's values in each decimal style that fits all its cells; empty for a column of text."""
    cells = table.cells[name]
    decimal = "point" if name in table.typed else decimal
    with suppress(ValueError):  # NumPy is many times faster on a column that plainly has decimal points
        values = np.where(cells == "", "nan", cells).astype(np.float64)
        proves_points = any("." in cell and np.isinf(number(cell, "comma")) for cell in cells[:100].tolist())  # as 1.5
        if decimal != "comma" and proves_points and not np.isinf(values).any():
            return {"point": values}
    distinct, index = numbered_texts(cells)
    by_style = {style: np.array([number(cell, style) for cell in distinct])[index] for style in _MARKS}
    allowed = {style: values for style, values in by_style.items() if decimal in ("auto", style)}
    fitting = {style: values for style, values in allowed.items() if not np.isinf(values).any()}  # inf: not a number
    if fitting:
        _check_currency(table, name, distinct)
        return fitting
    is_text = np.isinf(by_style["point"]) & np.isinf(by_style["comma"])
    is_number = ~is_text & ~np.isnan(by_style["point"])
    if not required and (is_text.sum() >= is_number.sum() or _are_codes(name, cells[is_number], cells[is_text])):
        return {}
    is_bad = min(map(np.isinf, allowed.values()), key=np.sum)  # the bad cells of the style that has the fewest
    row = is_bad.argmax()  # the first of them
    fix = "correct it, or list the column in problem.categorical or problem.ignore"
    fix = fix if is_text[row] else f"use one decimal separator, which fits problem.decimal={decimal}"
    raise UserError(f"{table.place(row)} has {cells[row]!r:.40} among the numbers of {name}: {fix}")


def _are_codes(name: str, numbers: np.ndarray, words: np.ndarray) -> bool:
    """Return whether a column's mix of integers and texts is ids or categories, rather than numbers with mistakes."""
    distinct = set(numbers.tolist())
    counts = Counter(words.tolist())
    if not counts or not all(map(str.isdecimal, distinct)):
        return False
    # an id column by its name, or a few categories such as 0, 1, 2, 3+
    if _ID_NAME.search(name) or (len(distinct) + len(counts) <= FEW and min(counts.values()) > 1):
        return True
    return sum(bool(_CODE.match(text)) for text in counts) >= max(2, len(counts) / 2)


def _check_currency(table: Columns, name: str, distinct: list[str]) -> None:
    if len(signs := set("$€£¥") & set("".join(distinct))) > 1:
        rows = sorted(np.argmax(np.strings.find(table.cells[name], sign) >= 0) for sign in signs)
        first, second = table.cells[name][rows[:2]]
        fix = "convert them to one currency, or list the column in problem.ignore"
        raise UserError(f"{table.place(rows[1])} has {second} in {name}, and an earlier one has {first}: {fix}")


def numbered_texts(cells: np.ndarray) -> tuple[list[str], np.ndarray]:
    """Return the distinct texts, sorted, and the index of each cell among them."""
    texts = cells.tolist()
    index = {text: i for i, text in enumerate(sorted(set(texts)))}
    return list(index), np.array([index[text] for text in texts], np.int64)


def _choose_reading(table: Columns, name: str, readings: dict[str, np.ndarray], proven: set[str]) -> np.ndarray:
    """Return a column's values. If both styles fit and differ, the other columns or the file's separator decide."""
    first, *others = readings.values()
    if not others or np.array_equal(first, others[0], equal_nan=True):
        return first
    if len(proven) == 1:
        return readings[next(iter(proven))]
    row = np.flatnonzero(np.nan_to_num(first - others[0]))[0]  # the first row in which the two styles differ
    if table.separator == "," and "," not in table.cells[name][row]:  # between commas, 1.234 has a decimal point
        return readings["point"]
    cell = f"{table.place(row)} has {table.cells[name][row]} in {name}"
    fix = "set problem.decimal=point or problem.decimal=comma"
    raise UserError(f"{cell}, which may be {first[row]:g} or {others[0][row]:g}: {fix}")
