"""Remembers the last times that twins have measured for each step, in a file beside the stored calibration.

A twin (`hardware=sim_here`) compares its measurement with the median of these times. One slow measurement does not move
that median, and two in a row do. So a machine that has really become slower is doubted by at most two commands.
"""

import json
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

from harness.records import stored_calibration

KEPT_TIMES = 3  # the number of times that are remembered for each step
KEPT_STEPS = 1000  # the steps that were not timed for longest are forgotten


def read_step_times() -> dict[str, list[float]]:
    """Return the seconds of the last measurements by the step's key. A missing or damaged file has none."""
    with suppress(OSError, ValueError, TypeError, AttributeError):
        history = json.loads(_find_file().read_text(encoding="utf-8"))
        return {key: list(map(float, times_s)) for key, times_s in history.items()}
    return {}


def add_step_times(steps_s: Mapping[str, float]) -> None:
    """Remember a new time of some steps, by their keys. The caller holds the calibration's lock."""
    history = read_step_times()
    for key, step_s in steps_s.items():
        history[key] = [*history.pop(key, []), step_s][-KEPT_TIMES:]  # `pop` moves the key to the end
    latest = dict(list(history.items())[-KEPT_STEPS:])
    with suppress(OSError):  # a full disk must not end a run that has its measurement
        _find_file().write_text(json.dumps(latest) + "\n", encoding="utf-8")


def _find_file() -> Path:
    return stored_calibration.path().with_suffix(".steps.json")
