"""The word for a lecture's clock, from the time when only virtual seconds were labelled."""

from collections.abc import Sequence

from experiments.lectures.lecture import Row, is_simulated


def clock(rows: Sequence[Row]) -> str:
    """Return "virtual " for simulated runs, to precede a unit of time."""
    return "virtual " if is_simulated(rows) else ""
