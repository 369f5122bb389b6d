"""The word for a lecture's clock, which is empty for real time."""

from collections.abc import Mapping, Sequence
from typing import Any


def clock(rows: Sequence[Mapping[str, Any]]) -> str:
    """Return "virtual " for simulated runs, to precede a unit of time."""
    return "virtual " if rows[0]["time/clock"] == "virtual" else ""
