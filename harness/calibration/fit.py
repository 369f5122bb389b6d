"""Fits the constants of a model to measured times.

The model is any function from constants to the seconds of some cases: a formula, or the simulated twins of runs. No
constant is negative, and errors are relative, so that a case of microseconds counts as much as one of seconds: the fit
minimises the sum of (log predicted - log measured)^2.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass

import numpy as np
from scipy.optimize import OptimizeResult, least_squares

from harness.calibration.constant import MeasuredConstant, middle_half

Seconds = Mapping[str, float]  # the time of each case
Model = Callable[[Mapping[str, float]], Seconds]  # predicts each case's seconds from named constants
Usual = Callable[[np.ndarray], np.ndarray]  # reduces times of shape (rounds, cases) to one per case

STALLED = 2.0  # a round's time is capped at this multiple of the case's median
NUDGE = 0.1  # the finite-difference step of a constant, relative to its typical value
SPREAD_ROUNDS = 3  # fewer rounds tell nothing about the spread, and are not fitted one by one
NOTHING = 1e-3  # a constant below this fraction of its typical value counts as 0


@dataclass(frozen=True)
class Fit:
    """The fitted constants of a model, with its error in each case.

    Args:
        constants: the fitted values, by name.
        spreads: the spread of each constant over the rounds of measurements, as in `MeasuredConstant.spread`.
        errors: predicted / measured - 1, by case.
    """

    constants: dict[str, float]
    spreads: dict[str, float | None]
    errors: dict[str, float]

    @property
    def usual_error(self) -> float:
        """The median of the absolute errors."""
        return float(np.median(np.abs(list(self.errors.values()))))

    @property
    def worst(self) -> str:
        """The case with the largest error."""
        return max(self.errors, key=lambda case: abs(np.log1p(self.errors[case])))

    def described(self) -> Iterator[MeasuredConstant]:
        """Yield the constants, each with the quality of the fit."""
        cases = f"{len(self.errors)} {'cases' if len(self.errors) > 1 else 'case'}"
        how = f"fitted to {cases}, at worst {self.errors[self.worst]:+.0%} ({self.worst})"
        for name, value in self.constants.items():
            yield MeasuredConstant(name, value, how, self.spreads[name], self.usual_error)


def means(measured: np.ndarray) -> np.ndarray:
    """Return each case's mean time, with stalls capped. A mean suits runs, which have both slow and fast moments."""
    return np.minimum(measured, STALLED * np.median(measured, axis=0)).mean(axis=0)


def fit(
    rounds: Sequence[Seconds],
    model: Model,
    start: Mapping[str, float],
    most: Mapping[str, float] | None = None,
    usual: Usual = means,
) -> Fit:
    """Fit the constants so that the model predicts each case's typical time over the rounds of measurements.

    Args:
        rounds: for each round, the measured seconds (> 0) by case. Cases that the model lacks are ignored.
        start: a typical value of every constant, > 0.
        most: upper bounds for some of the constants.
    """
    names = list(start)
    cases = list(model(start))
    scale = np.array(list(start.values()))
    measured = np.array([[times[case] for case in cases] for times in rounds])  # (rounds, cases)
    limits = np.array([(most or {}).get(name, np.inf) for name in names]) / scale

    def unscale(scaled: np.ndarray) -> dict[str, float]:  # the solver sees constants in units of their typical values
        return dict(zip(names, (scaled * scale).tolist(), strict=True))

    def compute_log_errors(scaled: np.ndarray, log_times: np.ndarray) -> np.ndarray:
        predicted = model(unscale(scaled))
        return np.log(np.maximum([predicted[case] for case in cases], np.finfo(float).tiny)) - log_times

    def solve(times_s: np.ndarray) -> OptimizeResult:  # its `x` holds the scaled constants, and `fun` the log errors
        return least_squares(compute_log_errors, np.ones(len(names)), bounds=(0.0, limits), args=(np.log(times_s),))

    solution = solve(usual(measured))
    spreads: dict[str, float | None] = dict.fromkeys(names)
    if len(rounds) >= SPREAD_ROUNDS:  # fit each round alone, to see how much each constant varies
        round_values = np.transpose([solve(times_s).x for times_s in measured])  # (constants, rounds)
        for name, values, scaled in zip(names, round_values, solution.x, strict=True):
            if scaled > NOTHING:
                spreads[name] = middle_half(values) / float(scaled)
    case_errors = dict(zip(cases, np.expm1(solution.fun).tolist(), strict=True))
    return Fit(unscale(np.where(solution.x > NOTHING, solution.x, 0.0)), spreads, case_errors)


def linear(model: Model, around: Mapping[str, float], usual: Mapping[str, float]) -> Model:
    """Linearise a model in its constants, around the values `around`.

    This evaluates the given model only once per constant, whereas a fit would evaluate it many times.

    Args:
        usual: a typical value of each constant, > 0. Finite differences step towards it, so that no bound is exceeded.
    """
    here_s = model(around)
    slopes = {}
    for name, value in around.items():
        change = NUDGE * usual[name] * (1 if value <= usual[name] else -1)
        there_s = model({**around, name: value + change})
        slopes[name] = {case: (there_s[case] - here_s[case]) / change for case in here_s}

    def predict(constants: Mapping[str, float]) -> Seconds:
        times_s = {}
        for case, seconds in here_s.items():
            times_s[case] = seconds + sum((constants[name] - around[name]) * slopes[name][case] for name in around)
        return times_s

    return predict
