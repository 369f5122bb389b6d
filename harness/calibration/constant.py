"""A measured constant of this machine, in the form in which files of `conf/hardware` store it."""

import statistics
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, replace

import numpy as np

from harness.errors import UserError

LOW = 0.25  # the quantile of trial times that is used; slower trials were interrupted by the system
NOISY = 0.3  # a constant with a larger spread is not trusted
NAMED = 6  # the most constants that a warning names
TRIES = 20  # attempts before a measurement with impossible results is given up
UNFIT = 0.15  # the constants of a fit with a larger error are not trusted


@dataclass(frozen=True)
class MeasuredConstant:
    """A measured constant, with a description of how it was measured.

    Args:
        name: the name of the field, as dotted keys.
        value: the value, in the field's unit.
        how: how the constant was measured, in a few words.
        spread: the interquartile range of the repetitions, divided by their median; None if the measurement was not
            repeated, or is usually 0.
        misfit: the median relative error of the fit that gave the constant; None if it was not fitted.
    """

    name: str
    value: float | bool
    how: str
    spread: float | None = None
    misfit: float | None = None


def warning(found: Sequence[MeasuredConstant]) -> str:
    """Return a warning about constants that are not to be trusted; "" if there are none."""
    noisy = [constant.name for constant in found if constant.spread is not None and constant.spread > NOISY]
    unfit = [constant.name for constant in found if constant.misfit is not None and constant.misfit > UNFIT]
    reasons = [f"repetitions of {_join_names(noisy)} often differ by more than {100 * NOISY:.0f} %"] if noisy else []
    if unfit:
        reasons.append(f"predictions of {_join_names(unfit)} are off by more than {100 * UNFIT:.0f} %")
    if not reasons:
        return ""
    fix = "measure again when nothing else runs"
    return f"warning: {'; '.join(reasons)}: this machine is too busy to trust them; {fix}"


def _join_names(names: Sequence[str]) -> str:
    return ", ".join(names[:NAMED]) + (f" and {len(names) - NAMED} more" if len(names) > NAMED else "")


class Repetitions:
    """Repeats a measurement, and drops repetitions that raise UserError for an impossible result."""

    def __init__(self, measure: Callable[[], Iterable[MeasuredConstant]]) -> None:
        self._measure = measure
        self._rounds = list[list[MeasuredConstant]]()
        self._refused = list[UserError]()

    def add(self) -> None:
        """Measure once more."""
        try:
            self._rounds.append(list(self._measure()))
        except UserError as error:
            self._refused.append(error)

    def constants(self) -> Iterator[MeasuredConstant]:
        """Return the `medians` of the repetitions.

        Raises:
            UserError: if no repetition was valid after at least `TRIES` attempts.
        """
        while not self._rounds and len(self._refused) < TRIES:
            self.add()
        if not self._rounds:
            raise self._refused[0]
        return medians(self._rounds)


def repeated(measure: Callable[[], Iterable[MeasuredConstant]], times: int) -> Iterator[MeasuredConstant]:
    """Measure constants several times in a row; see `Repetitions`."""
    repetitions = Repetitions(measure)
    for _ in range(times):
        repetitions.add()
    yield from repetitions.constants()


def medians(rounds: Iterable[Iterable[MeasuredConstant]]) -> Iterator[MeasuredConstant]:
    """Yield each constant with the median of its values.

    Disturbances make some constants larger and others, which are differences and ratios of times, smaller, so neither
    the minimum nor the maximum is right.
    """
    for repetitions in zip(*rounds, strict=True):
        values = [constant.value for constant in repetitions]
        middle = repetitions[values.index(statistics.median_low(values))]
        value = statistics.median(values) if isinstance(middle.value, float) else middle.value
        yield replace(middle, value=value, spread=middle_half(values) / value if value else None)


def middle_half(values: Sequence[float]) -> float:
    """Return the interquartile range.

    >>> middle_half([1.0, 2.0, 3.0, 4.0, 100.0])
    2.0
    """
    return float(np.subtract(*np.quantile(np.asarray(values, float), [0.75, 0.25])))
