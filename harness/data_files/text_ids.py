"""Reads ratings whose users or items are named by text, such as ISBNs, and numbers them in alphabetical order."""

import csv
import math
import re
from array import array
from collections.abc import Iterator
from pathlib import Path

import numpy as np

from harness.data_files.known_ratings import Ratings
from harness.data_files.table import NOTHING, TableLayout
from harness.data_files.text import opened
from harness.errors import UserError

# Numbers that cannot be ids: inf, fractions such as 2.5, and long ids that a spreadsheet has rounded, as in 9.78E+12.
_NO_ID = re.compile(r"[-+]?(inf|\d*[.,]\d+|[\d.,]+e\+\d+)", re.IGNORECASE)
_WHOLE = re.compile(r"\d+\.0+")  # pandas writes ids as 12.0 if some are missing


def read_text_ids(path: Path, form: TableLayout) -> tuple[Ratings, list[list[str]], str]:
    """Return the ratings, the user ids and item ids in index order, and examples of ratings written with commas.

    Raises:
        UserError: if a line is not a rating. The message names the first such line.
    """
    # Both pairs are (users, items). An id is numbered when it first appears, and a column has a number for each rating.
    id_to_number: tuple[dict[str, int], ...] = {}, {}
    columns = (array("q"), array("q"))
    values = array("d")
    with_commas = set()
    for number, line in _read_data_lines(path, form):
        try:
            *ids, rating = _split_fields(line, form)
            values.append(float(rating.replace(",", ".")))
            has_bad_id = any(not name or _NO_ID.fullmatch(name) for name in ids)
            if has_bad_id or not math.isfinite(values[-1]):
                raise ValueError(line)
        except (ValueError, IndexError, csv.Error) as error:
            raise not_a_rating(path, number, line) from error
        for name, numbering, column in zip(ids, id_to_number, columns, strict=True):
            column.append(numbering.setdefault(name, len(numbering)))
        if "," in rating:
            with_commas.add(rating)
    names = [sorted(numbering) for numbering in id_to_number]
    renumbered = []  # the columns, with the ids numbered in the order of `names`
    for numbering, sorted_names, column in zip(id_to_number, names, columns, strict=True):
        old_to_new = np.argsort([numbering[name] for name in sorted_names])  # argsort inverts this map of new to old
        renumbered.append(old_to_new[np.array(column)])
    users, items = renumbered
    return Ratings(users, items, np.array(values)), names, " ".join(with_commas)


def not_a_rating(path: Path, number: int, line: str, instead: str = "") -> UserError:
    """Return the error for a line, with its likely cause. `instead` names what else the line might have been."""
    hint = ": a spreadsheet has rounded long ids, export them as text" if re.search(r"\d[Ee]\+\d", line) else ""
    expected = "user, item and rating, the ids whole numbers or text and the rating a number"
    return UserError(f"{path} line {number}: must be {expected}{instead}, got {line[:60]!r}{hint}")


def _read_data_lines(path: Path, form: TableLayout) -> Iterator[tuple[int, str]]:
    with opened(path, errors="backslashreplace") as (_, text):  # ids in any encoding stay distinct
        for number, line in enumerate(text, start=1):
            if number >= form.first_line and line.strip(NOTHING + "\n"):
                yield number, line.rstrip("\n")


def _split_fields(line: str, form: TableLayout) -> list[str]:
    """Return the user, the item and the rating of a line."""
    if '"' in line and form.separator != "::":
        cells = next(csv.reader([line], delimiter=form.separator or " ", skipinitialspace=True))
    else:
        cells = line.split(form.separator)
    fields = (cells[column].strip() for column in form.columns)
    return [field.partition(".")[0] if _WHOLE.fullmatch(field) else field for field in fields]
