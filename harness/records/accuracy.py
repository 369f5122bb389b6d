"""Stores the simulator's errors in the cases that `twinclock fidelity` has measured on this machine."""

import json
import math
from collections.abc import Sequence
from dataclasses import asdict, dataclass
from pathlib import Path

from harness.records import stored_calibration

TWIN = "sim_here"  # the hardware that simulates this machine; a real run's "twin" is the same run on this hardware
AGREES = "agrees within the noise"
NO_PREDICTION = "none: with one worker the twin is a measurement of its own step, not a prediction"


@dataclass(frozen=True)
class TwinCase:
    """A real run and its simulated twin.

    Args:
        algorithm: the name of the option, as in `algorithm=...`. The same holds for `problem`.
        error: the relative error of the simulated time per epoch; negative if it is too short.
        spread: the relative spread of the real runs; None if it is not known.
    """

    algorithm: str
    problem: str
    num_workers: int
    error: float
    spread: float | None = None


def path() -> Path:
    """Return the file of measured cases, which is next to the calibration that they were measured with."""
    return stored_calibration.path().with_suffix(".errors.json")


def keep(cases: Sequence[TwinCase]) -> None:
    """Write the cases, replacing the earlier ones."""
    path().write_text(json.dumps([asdict(case) for case in cases], indent=1) + "\n")


def sentence(hardware: str, algorithm: str, problem: str, num_workers: int) -> str:
    """Return a sentence with the simulator's error in the most similar measured case; "" if none is similar.

    Args:
        hardware: the name of the option, as in `hardware=...`. The same holds for `algorithm` and `problem`.
    """
    if hardware != TWIN:
        return ""
    try:
        cases = [TwinCase(**case) for case in json.loads(path().read_text())]
    except OSError, ValueError:  # the file is missing or damaged
        return ""

    def distance(case: TwinCase) -> tuple:  # the algorithm matters most, then the problem, then the number of workers
        return case.algorithm != algorithm, case.problem != problem, abs(math.log(case.num_workers / num_workers))

    nearest = min(cases, key=distance, default=None)
    if nearest is None or nearest.algorithm != algorithm:
        return ""
    is_same_case = nearest.problem == problem and nearest.num_workers == num_workers
    case = "this case" if is_same_case else f"the nearest case ({_describe_case(nearest)})"
    finding = f"the time per epoch of {case} was off by {signed(nearest.error)} when it was measured on this machine"
    return finding if nearest.spread is None else f"{finding} ({compare_with_spread(nearest.error, nearest.spread)})"


def compare_with_spread(error: float, spread: float) -> str:
    """Return the spread of the real runs in words, and whether an error lies within it.

    >>> compare_with_spread(-0.04, 0.06), compare_with_spread(0.2, 0.06)
    ('real runs vary by 6.0%: agrees within the noise', 'real runs vary by 6.0%')
    """
    varies = f"real runs vary by {signed(spread).lstrip('+')}"
    return f"{varies}: {AGREES}" if abs(error) <= spread else varies


def signed(error: float) -> str:
    """Return a signed error in percent.

    >>> signed(0.0612), signed(-0.5), signed(2.34), signed(0.0)
    ('+6.1%', '-50%', '+234%', '0%')
    """
    if abs(error) < 5e-4:
        return "0%"
    percent = 100 * error
    decimals = 1 if round(abs(percent), 1) < 10 else 0
    return f"{percent:+.{decimals}f}%"


def _describe_case(case: TwinCase) -> str:
    return f"{case.problem}, {case.num_workers} worker{'s' if case.num_workers > 1 else ''}"
