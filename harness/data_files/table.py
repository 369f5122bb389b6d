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


class Layout(NamedTuple):
    """The layout of a table.

    Args:
        separator: one of `SEPARATORS`.
        columns: the columns of user, item and rating, from 0.
        first_line: the number of the first line with data, from 1.
    """

    separator: str | None
    columns: tuple[int, int, int]
    first_line: int


def layout(lines: Sequence[str]) -> Layout | None:
    """Return the layout of a table with these first lines; None if they are neither ratings nor a header.

    >>> layout(["userId,movieId,rating,timestamp", "1,31,2.5,1260759144"])
    Layout(separator=',', columns=(0, 1, 2), first_line=2)
    >>> layout(["Export of 3 May", "", "Stars;Item;User", "2,5;31;1"])
    Layout(separator=';', columns=(2, 1, 0), first_line=4)
    >>> layout(["1::31::2.5"])
    Layout(separator='::', columns=(0, 1, 2), first_line=1)
    """
    has_title = False
    for number, line in enumerate(lines[:_HEAD], start=1):
        if not line.strip() or re.fullmatch(r'"?sep=."?', line.strip()):  # Excel's "sep=" line
            continue
        for separator in SEPARATORS:
            fields = [field.strip(" \"'").lower() for field in line.split(separator)]
            if len(fields) >= 3 and all(map(_NUMBER.fullmatch, fields[:3])):
                return _detect_text_id_layout(lines) if has_title else Layout(separator, (0, 1, 2), number)
            if len(fields) >= 3 and not _NUMBER.fullmatch(fields[2]) and (columns := _find_named_columns(fields)):
                return Layout(separator, columns, number + 1)
        has_title = True  # this line is neither a header nor a rating with numbers as ids
    return _detect_text_id_layout(lines)


def _detect_text_id_layout(lines: Sequence[str]) -> Layout | None:
    """Return the layout of a table without a header whose first two lines have a number in the third column."""
    first = [line for line in lines if line.strip()][:2]
    for separator in SEPARATORS if first else ():
        thirds = ("".join(line.split(separator)[2:3]).strip(" \"'") for line in first)
        if all(map(_NUMBER.fullmatch, thirds)):
            return Layout(separator, (0, 1, 2), 1)
    return None


def _find_named_columns(names: Sequence[str]) -> tuple[int, int, int] | None:
    """Return the columns of user, item and rating, found by their names; None if one is missing or ambiguous."""
    columns: dict[str, int] = {}
    for kind, pattern in reversed(_NAMES):  # in reverse, so that user_rating counts as a rating and not as a user
        matching = [place for place, name in enumerate(names) if pattern.search(name)]
        candidates = [place for place in matching if place not in columns.values()]
        if kind == "rating":
            candidates = [place for place in candidates if not _NO_RATING.search(names[place])]
            candidates = [place for place in candidates if not _STATISTIC.match(names[place])] or candidates
        exact = [place for place in candidates if re.fullmatch(f"({pattern.pattern})(s|[-_ ]?id)?", names[place])]
        if kind == "rating" and len(candidates) > 1 and not exact:  # ambiguous, such as my_rating and their_rating
            return None
        if candidates:  # prefer item_id to item, and item to facebook_id or item_name
            columns[kind] = min(exact or candidates, key=lambda place: not names[place].endswith("id"))
    if "user" in columns and columns.get("rating") == columns["user"] + 2:
        columns.setdefault("item", columns["user"] + 1)  # the column between user and rating
    return (columns["user"], columns["item"], columns["rating"]) if len(columns) == 3 else None
