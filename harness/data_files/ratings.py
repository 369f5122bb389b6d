"""Reads files of ratings: one line each with a user, an item and a rating, and possibly more columns.

`table.py` describes the formats. MovieLens (Harper and Konstan, ACM TiiS 2015) uses them in `u.data`, `ratings.dat` and
`ratings.csv`.
"""

import re
from collections.abc import Callable
from functools import partial
from pathlib import Path

import numpy as np

from harness.data_files.growing import Growing
from harness.data_files.kept import Arrays, kept
from harness.data_files.known_ratings import Ratings, numbered
from harness.data_files.table import NOTHING, TableLayout, layout
from harness.data_files.text import blocks
from harness.data_files.text_ids import not_a_rating, read_text_ids
from harness.data_files.user_names import note_doubtful_users
from harness.errors import UserError

_COLUMNS = {"users": np.int64, "items": np.int64, "values": np.float64}
_KIND = "ratings, notes and names"  # the name of this format in the cache in which `kept` stores parsed files
_ROW = np.dtype(list(_COLUMNS.items()))
_THOUSANDS = re.compile(r"\d,\d{3}(?!\d)")  # a comma that may separate thousands, as in 1,234
_DECIMALS = re.compile(r"\d,(\d{1,2}|\d{4,})(?!\d)")  # a comma that can only be a decimal comma, as in 2,5


def read(path: Path) -> Ratings:
    """Return the ratings of a file. Ids are kept if all are integers, and are otherwise replaced by indices.

    Raises:
        UserError: if the file cannot be read or is empty, if a line is not a rating, or if a user rates an item twice;
            the message names file and line.
    """
    return read_with_notes(path)[0]


def read_with_notes(path: Path) -> tuple[Ratings, list[str]]:
    """Return the result of `read`, and warnings about the names of the users."""
    arrays = kept(path, _KIND, _parse)
    notes = arrays["notes"].tobytes().decode().splitlines() if "notes" in arrays else []
    return Ratings(arrays["users"], arrays["items"], arrays["values"]), notes


def read_user_names(path: Path) -> list[str]:
    """Return the id for each index that `read` gives a user; [] if it keeps the ids."""
    arrays = kept(path, _KIND, _parse)
    return arrays["names"].tobytes().decode().split("\n") if "names" in arrays else []


def _parse(path: Path) -> Arrays:
    """Return a file's columns. With text ids, "names" has the users' ids and "notes" warnings, as lines of UTF-8."""
    form = _detect_layout(path, next((block.text.decode() for block in blocks(path)), ""))
    ratings, names, comma_examples = _read_integer_ids(path, form) or read_text_ids(path, form)
    if _THOUSANDS.search(comma_examples) and not _DECIMALS.search(comma_examples):
        raise UserError(f"{path} has numbers such as 1,234, which may be 1234 or 1.234: write them without the comma")
    _check_pairs(path, ratings, names)
    arrays = dict(vars(ratings))
    if names:
        user_names, _ = names
        for key, lines in {"notes": note_doubtful_users(user_names), "names": user_names}.items():
            if lines:
                arrays[key] = np.frombuffer("\n".join(lines).encode(), np.uint8)
    return arrays


def _read_integer_ids(path: Path, form: TableLayout) -> tuple[Ratings, None, str] | None:
    """Return the ratings, no names, and examples of numbers with commas; None if `read_text_ids` is needed."""
    arrays = Growing(path, _COLUMNS)  # `end` returns free room in an array, and `fill` records how much of it was used
    rows = 0
    comma_examples = []
    for block in blocks(path):
        text = block.text.decode()
        if form.separator != ",":
            matches = (_THOUSANDS.search(text), _DECIMALS.search(text))
            comma_examples += [match[0] for match in matches if match]
        lines = text.split("\n")[max(0, form.first_line - block.line) :]  # without the title and the header
        try:
            table = _parse_columns([line for line in lines if line.strip(NOTHING)], form)
        except ValueError:
            return None
        for name in _COLUMNS:
            arrays.end(name, len(table))[: len(table)] = table[name]
        arrays.fill(block.share, **dict.fromkeys(_COLUMNS, len(table)))
        rows += len(table)
    if not rows:
        raise UserError(f"{path} holds no ratings: fetch or convert it again")
    return Ratings(**arrays.whole()), None, " ".join(comma_examples)


def _detect_layout(path: Path, text: str) -> TableLayout:
    """Return the layout of a file that begins with this text, or else raise an error that quotes its first line."""
    lines = text.split("\n", 100)[:100]
    form = layout(lines)
    if form is None:
        line, first = next(((line, content) for line, content in enumerate(lines, start=1) if content.strip()), (1, ""))
        if not first:
            raise UserError(f"{path} holds no ratings: fetch or convert it again")
        raise not_a_rating(path, line, first, ", or a header like userId,movieId,rating")
    return form


def _parse_columns(lines: list[str], form: TableLayout) -> np.ndarray:
    """Return the three columns of some lines.

    Raises:
        ValueError: if a line is not a rating.
    """
    if not lines:
        return np.empty(0, _ROW)
    if form.separator != ",":
        lines = [line.replace(",", ".") for line in lines]
    if form.separator == "::":  # NumPy supports only separators of one character
        lines = [line.replace("::", "\t") for line in lines]
    delimiter = "\t" if form.separator == "::" else form.separator
    read: Callable[[list[str]], np.ndarray] = partial(
        np.loadtxt, dtype=_ROW, delimiter=delimiter, usecols=form.columns, comments=None, quotechar='"', ndmin=1
    )
    try:
        table = read(lines)
    except ValueError:  # pandas writes ids as 12.0 if some are missing
        table = read([re.sub(r"(?<=\d)\.0+(?!\d)", "", line) for line in lines])
    if not np.isfinite(table["values"]).all():
        raise ValueError("a rating is nan or infinite")
    return table


def _check_pairs(path: Path, ratings: Ratings, names: list[list[str]] | None) -> None:
    """Refuse a file in which a user rates an item twice. `names` has the text ids of the users and of the items."""
    items, item_indices = numbered(ratings.items)
    pairs = numbered(ratings.users)[1] * len(items) + item_indices  # one number for each pair of a user and an item
    distinct, first_rows = np.unique(pairs, return_index=True)
    if len(distinct) < len(pairs):
        repeat = np.setdiff1d(np.arange(len(pairs)), first_rows)[0]  # the first row whose pair has occurred before
        user_id, item_id = ratings.users[repeat], ratings.items[repeat]
        user, item = (names[0][user_id], names[1][item_id]) if names else (user_id, item_id)
        raise UserError(f"{path} has two ratings of item {item} by user {user}: keep one of them")
