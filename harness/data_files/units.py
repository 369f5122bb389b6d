"""Separates numbers from their unit or currency, as in `71 kg` or `USD 12`."""

import re
from collections import Counter

import numpy as np

from harness.data_files.cells import NO_NUMBER, numbered_texts

_CURRENCY = (
    r"[A-Z]{0,2}[$¢-¥฿₠-⃀]|Rs\.?|Rp|kr\.?|RM|USD|EUR|GBP|JPY|CNY|RMB|INR|CHF|CAD|AUD|NZD|SEK|NOK|DKK|PLN|CZK|HUF|"
    r"RUB|TRY|BRL|MXN|ZAR|KRW|SGD|HKD|IDR|AED|SAR|PKR|NGN"
)
_QUANTITY = re.compile(  # a sign, a currency, a number and a unit; parentheses make the number negative
    rf"(?P<sign>[-+−(]?)(?P<before>{_CURRENCY})? ?(?P<number>[-+−(]?[.,]?\d(?:[\d.,' ]*\d)?(?:[eE][-+]?\d+)?)"
    # The unit begins with a letter or a symbol such as °. It has no digits, except a last 2 or 3 as in m2.
    r"(?P<after> ?(?:[^\W\d_]|[°℃℉‰$¢-¥฿₠-⃀㎀-㏟])(?:[^\d()]{0,15}|[^\d()]{0,6}[23]))?(?P<end>\)?)"
)
# Capitals that make a cell an id, as in 1001A. The lookahead exempts units, such as GB, V and USD.
_CODE = re.compile(rf"(?!([KMGT]B|[KMVWL]|HP|CC|{_CURRENCY})$)[A-Z]+\d?")
_NO_UNIT = re.compile(  # suffixes of dates, ordinals, addresses and file names
    r"(?i) ?(jan|feb|mar|apr|may|jun|jul|aug|sep|oct|nov|dec)(uary|ruary|ch|il|e|y|ust|tember|ober|ember)?"
    r"|st|nd|rd|th| .* (st|street|ave|avenue|rd|road)\.?"
    r"|.*\.(jpe?g|png|tiff?|wav|mp3|txt|csv|npy|dcm|pdf)"
)
_FACTORS = {"k", "m", "b", "mn", "bn", "mio", "thousand", "million", "billion", "lakh", "cr", "crore"}
_LAKHS = re.compile(r"\d\d?(,\d\d)+,\d{3}(\.\d+)?")  # Indian digit grouping, as in 1,20,000


def quantity(cell: str) -> tuple[str, str] | None:
    """Return the text of a cell's number, and its unit; None if the cell is something else.

    >>> quantity("71 kg"), quantity("2 years"), quantity("(USD 1,200.50)"), quantity("A12")
    (('71', 'kg'), ('2', 'year'), ('-1,200.50', 'USD'), None)
    >>> quantity("12 Jan"), quantity("25th"), quantity("17img.jpg"), quantity("12 Main St"), quantity("3 decades")
    (None, None, None, None, ('3', 'decade'))
    """
    match = _QUANTITY.fullmatch(cell) if len(cell) < 60 else None
    if not match or ("(" in cell) != bool(match["end"]):  # a parenthesis without its partner
        return None
    suffix = match["after"] or ""
    if _CODE.fullmatch(suffix) or _NO_UNIT.fullmatch(suffix):
        return None
    if match["number"].count(".") == 2 and re.search(r"\.\d\d?\.", match["number"]):  # a date or a version
        return None
    number = match["number"].replace(",", "") if _LAKHS.fullmatch(match["number"]) else match["number"]
    unit = f"{match['before'] or ''} {suffix.strip()}".strip()
    return (match["sign"] + number).replace("(", "-"), unit.removesuffix("s") if len(unit) > 3 else unit  # no plural


def common_unit(cells: np.ndarray) -> str | None:
    """Return the unit that most cells have, if all others are bare numbers or missing; else None."""
    units: Counter[str] = Counter()  # the unit of a bare number is ""
    for cell, count in Counter(cells.tolist()).items():
        if cell.lower() not in NO_NUMBER:
            if (parsed := quantity(cell)) is None:
                return None
            units[parsed[1]] += count
    unit = max(units, key=lambda name: (units[name], name), default=None)  # the name breaks ties
    ends_in_factor = unit is not None and unit.lower().rpartition(" ")[2] in _FACTORS  # such as "k" or "USD million"
    allowed_units = {unit} if ends_in_factor else {unit, ""}  # beside 850k, a bare 900 does not mean 900k
    return unit if units.keys() <= allowed_units else None


def without_unit(cells: np.ndarray, unit: str) -> np.ndarray:
    """Strip this unit from the cells. Cells with another unit are unchanged."""
    distinct, index = numbered_texts(cells)
    bare = []
    for cell in distinct:
        parsed = quantity(cell)
        bare.append(parsed[0] if parsed and parsed[1] == unit else cell)
    return np.array(bare, cells.dtype)[index]
