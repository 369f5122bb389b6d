"""A native parser of LIBSVM text: `label index:value index:value ...`, a sample a line.

Numbers are rounded as Python's `float` rounds them. Most are a whole number multiplied or divided by a power of ten,
and float64 can represent both exactly, so that one operation rounds them correctly (Clinger, PLDI 1990); the C library
parses the others.
"""

import numpy as np
from numba import njit, types

from harness.kernels.native import inlined

_strtod = types.ExternalFunction("strtod", types.float64(types.intp, types.intp))
_TENS = 10.0 ** np.arange(23)  # the powers of ten that are exact in float64
_EXACT = np.uint64(2**53)  # whole numbers up to here are exact
_NO_DIGITS = np.uint64(0)  # the number with which `_parse_digits` begins
_MAX_POWER = 10_000  # larger written exponents are cut to this, so that they fit an int64; `_strtod` then rereads them
_TAB, _LINE_FEED, _SPACE, _HASH, _PLUS, _MINUS, _POINT, _COLON, _E, _SMALL_E, _Q = (
    ord(character) for character in "\t\n #+-.:Eeq"
)


@njit(nogil=True, cache=True)
def parse(
    text: np.ndarray, before: int, labels: np.ndarray, ends: np.ndarray, indices: np.ndarray, values: np.ndarray
) -> tuple[int, int, int]:
    """Parse whole lines into arrays that are long enough: there are at most len / 2 rows and len / 4 nonzeros.

    Args:
        text: uint8; the last byte is a line feed.
        before: the number of nonzeros in the lines that precede `text`.
        labels: float64, filled with one for each row.
        ends: int64, filled with the number of nonzeros up to the end of each row, earlier ones included.
        indices: int32, filled with features as they are numbered in the text, ascending within a row.
        values: float64, filled with their values.

    Returns:
        the number of rows, the number of nonzeros up to their end, and the position of the first error, or -1.
    """
    at = 0  # the position in `text`
    rows = 0
    nonzeros = 0
    while at < len(text):
        at = _skip_blanks(text, at)
        if text[at] == _LINE_FEED:
            at += 1
            continue
        label, end = _parse_number(text, at)
        if end == at or not _ends_token(text[end]):  # the label is missing or malformed
            return rows, before + nonzeros, at
        row_begin = nonzeros
        at = _skip_query(text, _skip_blanks(text, end))
        while text[at] != _LINE_FEED:
            feature, colon = _parse_digits(text, at, _NO_DIGITS)
            value, end = _parse_number(text, colon + 1) if text[colon] == _COLON else (0.0, colon + 1)
            # The errors, in this order: the index has no digits, has over 10 of them, or is too large for int32; the
            # colon or the value is missing; other characters follow the value.
            if colon == at or colon - at > 10 or feature >= 2**31 - 1 or end == colon + 1 or not _ends_token(text[end]):
                return rows, before + nonzeros, at
            place = nonzeros
            while place > row_begin and indices[place - 1] >= feature:  # insertion sort: features may come unsorted
                if indices[place - 1] == feature:  # a feature that occurs twice is an error
                    return rows, before + nonzeros, at
                indices[place] = indices[place - 1]
                values[place] = values[place - 1]
                place -= 1
            indices[place] = feature
            values[place] = value
            nonzeros += 1
            at = _skip_blanks(text, end)
        labels[rows] = label
        ends[rows] = before + nonzeros
        rows += 1
    return rows, before + nonzeros, -1


@inlined
def _ends_token(byte):
    """Return whether a byte ends a number."""
    return byte <= _SPACE or byte == _HASH


@inlined
def _skip_blanks(text, at):
    """Return the position after blanks, or the end of the line if a comment follows."""
    while text[at] == _SPACE or text[at] == _TAB:
        at += 1
    if text[at] == _HASH:
        while text[at] != _LINE_FEED:
            at += 1
    return at


@inlined
def _skip_query(text, at):
    """Skip `qid:3`, which files for ranking use to group lines."""
    if text[at] == _Q:
        while not _ends_token(text[at]):
            at += 1
    return _skip_blanks(text, at)


@inlined
def _parse_digits(text, at, number):
    """Append the digits at `at` to a whole number: 12 and "34" give 1234. Return that, and the position behind them."""
    digit = np.uint8(text[at] - np.uint8(48))  # 48 is "0", and smaller bytes wrap around to more than 9
    while digit <= 9:
        number = number * np.uint64(10) + np.uint64(digit)
        at += 1
        digit = np.uint8(text[at] - np.uint8(48))
    return number, at


@inlined
def _parse_number(text, at):
    """Return a finite decimal number and the position behind it, or the position given if there is none."""
    begin = at
    is_negative = text[at] == _MINUS
    if is_negative or text[at] == _PLUS:
        at += 1
    digits, end = _parse_digits(text, at, _NO_DIGITS)
    num_digits = end - at
    exponent = np.int64(0)  # the number is digits * 10^exponent, so "1.25" has the digits 125 and the exponent -2
    if text[end] == _POINT:
        digits, fraction_end = _parse_digits(text, end + 1, digits)
        exponent = np.int64(end + 1 - fraction_end)
        num_digits = num_digits - exponent  # adds the digits after the point
        end = fraction_end
    if num_digits == 0:
        return 0.0, begin
    if text[end] == _SMALL_E or text[end] == _E:
        power_at = end + 2 if text[end + 1] == _PLUS or text[end + 1] == _MINUS else end + 1
        power, power_end = _parse_digits(text, power_at, _NO_DIGITS)
        if power_end == power_at:
            return 0.0, begin
        magnitude = np.int64(min(power, np.uint64(_MAX_POWER)))
        exponent += -magnitude if text[end + 1] == _MINUS else magnitude
        end = power_end
    if num_digits <= 19 and digits <= _EXACT and -23 < exponent < 23:  # over 19 digits may have overflowed `digits`
        value = np.float64(digits)
        value = value / _TENS[-exponent] if exponent < 0 else value * _TENS[exponent]
        return (-value if is_negative else value), end
    value = _strtod(text.ctypes.data + begin, 0)  # the digits or the power of ten are not exact in float64
    return value, (end if np.isfinite(value) else begin)
