"""Numbers and times as the terminal shows them."""

from typing import Any


def seconds(value: float, summary: dict[str, Any]) -> str:
    """Return a time of the run's own clock in a suitable unit, marked as virtual if it is.

    >>> seconds(0.00123, {"time/clock": "virtual"}), seconds(0.00123, {"time/clock": "wall"})
    ('1.23 virtual ms', '1.23 ms')
    """
    virtual = "virtual " if summary.get("time/clock") == "virtual" else ""
    for unit, size in (("s", 1.0), ("ms", 1e-3), ("µs", 1e-6)):
        if value >= size:
            return f"{written(value / size)} {virtual}{unit}"
    return f"{value / 1e-9:.3g} {virtual}ns"


def written(value: float, digits: int = 3) -> str:
    """Return a number with this many significant digits, and without an exponent if it is large.

    >>> written(7.2345), written(999.7), written(11008.6, digits=4), written(1234567), written(108, digits=2)
    ('7.23', '1,000', '11,010', '1,230,000', '110')
    """
    short = f"{value:.{digits}g}"
    return f"{float(short):,.0f}" if float(short) >= 10 ** min(digits, 3) else short
