"""Reads the name of a sample's user as people save it, and finds different names that may mean the same user."""

import re
from collections.abc import Iterable
from unicodedata import normalize

from harness.data_files.cells import NO_NUMBER, cleaned, folded

# pandas writes ids as 7.0 if some are missing. Three zeros may be a group of thousands.
_WHOLE = re.compile(r"(-?\d+)[.,](00?|0{4,})")
_PLAIN_NUMBER = re.compile(r"\d+(\.0+)?")
_ROUNDED = re.compile(r"\d([.,]\d{1,5})?E\+\d\d")  # a spreadsheet shows long ids with six digits at most


def name_user(value: object) -> str:
    """Return the name of the user that a cell or a part of a sample holds; "" if the user is missing.

    A text is a name however it is spelled, since NA may be Namibia. Only None, NaN and their like are missing.

    >>> [name_user(value) for value in (7, 7.0, " 7,0", "7.10", "007", None, float("nan"), "NA", "None")]
    ['7', '7', '7', '7.10', '007', '', '', 'NA', 'None']
    """
    if hasattr(value, "tolist"):  # a tensor, or an array or a scalar of NumPy
        value = value.tolist()
    if isinstance(value, list) and len(value) == 1:
        return name_user(value[0])
    name = cleaned(str(value))
    if not isinstance(value, str) and name.lower() in NO_NUMBER:
        return ""
    whole = _WHOLE.fullmatch(name)
    return whole[1] if whole else name


def format_user(user: object) -> str:
    """Return the id of a problem's user as a file would have it.

    >>> [format_user(user) for user in (7, 7.0, "7.0", b"ann", "NA")]
    ['7', '7', '7.0', 'ann', 'NA']
    """
    if isinstance(user, bytes):
        user = user.decode(errors="replace")
    return cleaned(user) if isinstance(user, str) else name_user(user)


def note_doubtful_users(names: Iterable[str]) -> list[str]:
    """Return warnings about different names that may be one user, and about ids that may stand for several.

    Such names stay as they are, since many ids do differ only in case.

    >>> note_doubtful_users(["ann", "bo", "Ann"])
    ["the users 'Ann' and 'ann' count as two: spell them the same if they are one"]
    """
    distinct = sorted(set(names))
    first_spellings: dict[str, str] = {}
    pairs = []
    for name in distinct:
        first = first_spellings.setdefault(_simplify(name), name)
        if first != name:
            pairs.append(f"{first!r} and {name!r}")
    notes = []
    if pairs:
        how_many = f" ({len(pairs):,} pairs are that similar)" if len(pairs) > 1 else ""
        notes.append(f"the users {pairs[0]} count as two{how_many}: spell them the same if they are one")
    rounded = next(filter(_ROUNDED.fullmatch, distinct), None)
    if rounded:
        notes.append(f"a spreadsheet has rounded the user {rounded!r}, which may be several: export long ids as text")
    return notes


def _simplify(name: str) -> str:
    """Return a name without what typing and spreadsheets change: its case, its blanks, and the zeros of a number."""
    if _PLAIN_NUMBER.fullmatch(name):
        return name.partition(".")[0].lstrip("0")
    return folded(normalize("NFKC", name))
