"""Judges from the second half of a curve whether more epochs would reach the target that it has missed.

The advice of a run and the verdict of a comparison both rest on this, so the module imports nothing heavy.
"""

import math
from collections.abc import Mapping, Sequence
from enum import IntEnum
from statistics import correlation, linear_regression
from typing import Any

from harness.target import LOSS, Target

FEWEST = 4  # the fewest rows to which a curve is fitted
# A safety factor on the predicted epochs. It was enough for 97% of the recorded curves that were truncated to test it.
RESERVE = 1.5
FURTHEST = 10.0  # no fit is extrapolated beyond this multiple of the run's epochs
STEADY = 0.8  # the loss falls steadily if a fit explains this fraction of the variance of log(loss)
HUGE = 99.0  # a cap on log(epochs), far beyond any budget


class Trend(IntEnum):
    """A trend says how likely more epochs are to reach the target. The members go from likely to unlikely."""

    PROMISING = 0  # the curve leads to the target, or is too short to judge
    SLOW = 1  # the loss falls steadily, but too slowly to say when it meets the target
    STALLED = 2  # the metric has not improved steadily


def judge_trend(rows: Sequence[Mapping[str, Any]], target: Target) -> Trend:
    """Return the trend of a run that has missed its target, given the rows of its history."""
    measured = [row for row in rows if target.metric in row]
    if not measured or target.level is None:
        return Trend.PROMISING
    middle = measured[-1]["progress/epoch"] / 2
    if target.metric != LOSS:  # another metric has stalled if its best value came in the first half
        return Trend.STALLED if min(measured, key=target.gap)["progress/epoch"] < middle else Trend.PROMISING
    half = [(row["progress/epoch"], row[LOSS]) for row in measured if row["progress/epoch"] >= middle]
    is_too_short = len(half) < FEWEST or half[0][0] == half[-1][0]
    if is_too_short or min(target.level, *(loss for _, loss in half)) <= 0:  # the fit takes logarithms
        return Trend.PROMISING
    needed = extrapolate_epochs(half, target.level)
    if needed is None:
        return Trend.STALLED
    return Trend.SLOW if needed == math.inf else Trend.PROMISING


def extrapolate_epochs(curve: Sequence[tuple[float, float]], target_loss: float) -> float | None:
    """Return the epochs needed to reach the target if the loss keeps its trend, including a safety factor.

    Args:
        curve: at least two (epochs, loss) pairs, with both values above 0.

    Returns:
        infinity if the loss falls too slowly to extrapolate; None if it does not fall steadily.

    >>> halved = [(epoch, 2.0**-epoch) for epoch in range(4, 9)]  # the loss, in every epoch
    >>> extrapolate_epochs(halved, target_loss=2.0**-10), extrapolate_epochs(halved, target_loss=2.0**-100)
    (15.0, inf)
    >>> extrapolate_epochs([(4, 0.5), (5, 0.6), (6, 0.5)], target_loss=0.1)
    """
    log_losses = [math.log(loss) for _, loss in curve]
    last_epoch = curve[-1][0]
    if min(log_losses) == max(log_losses):
        return None
    linear_epochs = [epoch for epoch, _ in curve]
    log_epochs = [math.log(epoch) for epoch, _ in curve]
    # A loss that falls exponentially is a line over the epochs, and a power law over their logarithm.
    axis = min(linear_epochs, log_epochs, key=lambda scale: correlation(scale, log_losses))
    fit = correlation(axis, log_losses)
    line = linear_regression(axis, log_losses)
    if fit >= 0:  # the loss does not fall
        return None
    crossing = (math.log(target_loss) - line.intercept) / line.slope
    crossing_epoch = crossing if axis is linear_epochs else math.exp(min(crossing, HUGE))
    needed = RESERVE * max(last_epoch, crossing_epoch)
    noise = 1 - fit**2  # the fraction of the variance that the line does not explain
    if needed <= last_epoch * FURTHEST and needed * noise <= last_epoch:  # a noisier curve is extrapolated less far
        return needed
    return math.inf if noise <= 1 - STEADY else None
