"""Numbers and times as the terminal shows them.

A number is rounded before its format or its unit is chosen. Otherwise 9.9999999 and 10.0 would look different, and the
last bits of a result, which depend on the processor, would decide the text.
"""

from collections.abc import Mapping
from typing import Any

TIME_UNITS = {"s": 1.0, "ms": 1e-3, "µs": 1e-6, "ns": 1e-9}
BYTE_UNITS = {"GB": 1e9, "MB": 1e6, "kB": 1e3, "B": 1.0}


def round_to_digits(value: float, digits: int = 3) -> float:
    """Round a number to this many significant digits."""
    return float(f"{value:.{digits}g}")


def choose_unit(value: float, units: Mapping[str, float], digits: int = 3) -> tuple[str, float]:
    """Return the name and the size of the largest unit that the rounded value reaches, or of the smallest unit.

    Args:
        units: the size of each unit, a power of ten, from the largest to the smallest.
        digits: the significant digits with which the value will be shown.

    >>> choose_unit(0.9994, TIME_UNITS), choose_unit(0.9997, TIME_UNITS)
    (('ms', 0.001), ('s', 1.0))
    """
    rounded = round_to_digits(value, digits)
    for unit, size in units.items():
        if rounded >= size:
            return unit, size
    return list(units.items())[-1]


def format_quantity(value: float, units: Mapping[str, float], digits: int = 3) -> str:
    """Return a value with the unit that `choose_unit` gives it.

    >>> format_quantity(19_240, BYTE_UNITS), format_quantity(999_999, BYTE_UNITS)
    ('19.2 kB', '1 MB')
    """
    unit, size = choose_unit(value, units, digits)
    return f"{written(value / size, digits)} {unit}"


def format_ratio(value: float, digits: int = 3) -> str:
    """Return a ratio with two decimals from 0.1 to below 10, and otherwise with this many significant digits.

    >>> format_ratio(0.01234), format_ratio(4), format_ratio(9.996)
    ('0.0123', '4.00', '10')
    """
    if round_to_digits(value, digits) >= 0.1 and round(value, 2) < 10:
        return f"{value:.2f}"
    return written(value, digits)


def format_estimate(value: float) -> str:
    """Return a ratio that is known to about a tenth with two significant digits, including a final zero.

    >>> format_estimate(1.04), format_estimate(0.0996), format_estimate(9.96), format_estimate(1234)
    ('1.0', '0.10', '10', '1,200')
    """
    if 1e-4 <= round_to_digits(value, 2) < 10:
        return f"{value:#.2g}"
    return written(value, 2)


def seconds(value: float, summary: dict[str, Any]) -> str:
    """Return a time of the run's own clock in a suitable unit, marked as virtual if it is.

    >>> seconds(0.00123, {"time/clock": "virtual"}), seconds(0.00123, {"time/clock": "wall"})
    ('1.23 virtual ms', '1.23 ms')
    """
    virtual = "virtual " if summary.get("time/clock") == "virtual" else ""
    unit, size = choose_unit(value, TIME_UNITS)
    return f"{written(value / size)} {virtual}{unit}"


def written(value: float, digits: int = 3) -> str:
    """Return a number with this many significant digits, and without an exponent if it is large.

    >>> written(7.2345), written(999.7), written(11008.6, digits=4), written(1234567), written(108, digits=2)
    ('7.23', '1,000', '11,010', '1,230,000', '110')
    """
    short = f"{value:.{digits}g}"
    return f"{float(short):,.0f}" if float(short) >= 10 ** min(digits, 3) else short
