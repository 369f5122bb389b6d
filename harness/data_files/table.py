"""Detects the layout of a table of ratings: its separator, the columns to read, and the first line of data.

If a header names user, item and rating, the columns may be in any order, with a title above. Without a header the first
three columns count. A comma is a decimal comma if it does not separate columns. Ids are whole numbers, or text.
"""

import re
from collections.abc import Sequence
from typing import NamedTuple

SEPARATORS = ("::", "\t", ";", "|", ",", None)  # None stands for whitespace
NOTHING = " \t,;|\"'"  # a line that has only these characters is empty
_NAMES = (  # the words by which a header names each of the three columns
    ("user", re.compile("user|reviewer|customer|uid")),
    ("item", re.compile("item|movie|film|book|isbn|product|asin|song|track|artist|business|game|joke|iid")),
    ("rating", re.compile("rating|score|stars")),
)
_NUMBER = re.compile(r"[-+]?\d[\d.,]*(e[-+]?\d+)?", re.IGNORECASE)
_NO_RATING = re.compile("(id|date|time|timestamp)$")  # suffixes of columns that are not ratings, such as rating_id
_STATISTIC = re.compile("avg|average|mean|num|.*count$")  # such as avg_rating; used only without a better column
_HEAD = 20  # the number of lines to search for a header, since a title may precede it


class TableLayout(NamedTuple):
    """The layout of a table.

    Args:
        separator: one of `SEPARATORS`.
        columns: the columns of user, item and rating, from 0.
        first_line: the number of the first line with data, from 1.
    """

    separator: str | None
    columns: tuple[int, int, int]
    first_line: int


def layout(lines: Sequence[str]) -> TableLayout | None:
    """Return the layout of a table with these first lines; None if they are neither ratings nor a header.

    >>> layout(["userId,movieId,rating,timestamp", "1,31,2.5,1260759144"])
    TableLayout(separator=',', columns=(0, 1, 2), first_line=2)
    >>> layout(["Export of 3 May", "", "Stars;Item;User", "2,5;31;1"])
    TableLayout(separator=';', columns=(2, 1, 0), first_line=4)
    >>> layout(["1::31::2.5"])
    TableLayout(separator='::', columns=(0, 1, 2), first_line=1)
    """
    has_skipped_line = False
    for number, line in enumerate(lines[:_HEAD], start=1):
        if not line.strip() or re.fullmatch(r'"?sep=."?', line.strip()):  # Excel's "sep=" line
            continue
        for separator in SEPARATORS:
            fields = [field.strip(" \"'").lower() for field in line.split(separator)]
            if len(fields) >= 3 and all(map(_NUMBER.fullmatch, fields[:3])):
                # Without a header there can be no title, so skipped lines are valid only as ratings with text ids.
                return _detect_text_id_layout(lines) if has_skipped_line else TableLayout(separator, (0, 1, 2), number)
            may_be_header = len(fields) >= 3 and not _NUMBER.fullmatch(fields[2])
            if may_be_header and (columns := _find_named_columns(fields)):
                return TableLayout(separator, columns, first_line=number + 1)
        has_skipped_line = True  # this line is a title, or a rating with text ids
    return _detect_text_id_layout(lines)


def _detect_text_id_layout(lines: Sequence[str]) -> TableLayout | None:
    """Return the layout of a table without a header whose first two lines have a number in the third column."""
    first_lines = [line for line in lines if line.strip()][:2]
    for separator in SEPARATORS:
        rows = [line.split(separator) for line in first_lines]
        if rows and all(len(cells) >= 3 and _NUMBER.fullmatch(cells[2].strip(" \"'")) for cells in rows):
            return TableLayout(separator, columns=(0, 1, 2), first_line=1)
    return None


def _find_named_columns(names: Sequence[str]) -> tuple[int, int, int] | None:
    """Return the columns of user, item and rating, found by their names; None if one is missing or ambiguous."""
    columns: dict[str, int] = {}
    for kind, pattern in reversed(_NAMES):  # in reverse, so that user_rating counts as a rating and not as a user
        matching = [place for place, name in enumerate(names) if pattern.search(name)]
        candidates = [place for place in matching if place not in columns.values()]
        if kind == "rating":
            candidates = [place for place in candidates if not _NO_RATING.search(names[place])]
            without_statistics = [place for place in candidates if not _STATISTIC.match(names[place])]
            candidates = without_statistics or candidates
        # An exact name is one of the pattern's words, with at most "s" or "id" after it: item_id, but not item_name.
        exact = [place for place in candidates if re.fullmatch(f"({pattern.pattern})(s|[-_ ]?id)?", names[place])]
        if kind == "rating" and len(candidates) > 1 and not exact:  # ambiguous, such as my_rating and their_rating
            return None
        if best := exact or candidates:
            id_columns = [place for place in best if names[place].endswith("id")]  # prefer item_id to item
            columns[kind] = id_columns[0] if id_columns else best[0]
    if "user" in columns and columns.get("rating") == columns["user"] + 2:
        columns.setdefault("item", columns["user"] + 1)  # the column between user and rating
    return (columns["user"], columns["item"], columns["rating"]) if len(columns) == 3 else None
