"""Estimates how far the ratio of two single runs' times may be from its mean over seeds.

    margin = sqrt(curve_1^2 + curve_2^2 + SEEDS^2 + timing_1^2 + timing_2^2)

`curve` and `timing` are the fields of `Noise`. The interval reaches from ratio / (1 + margin) to ratio * (1 + margin).
Two runs with the same loss curve, such as one algorithm on two networks, have equal luck, so only their timings count.

One run cannot show how much seeds differ, so this is an estimate.
"""

import math
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Self

from harness.target import NOISE, is_rough

TIMING_MARGIN = "speedup/timing_margin_frac"  # the margin of the baseline's timings
SELF_MARGIN = "speedup/self_margin_frac"  # the margin of the timings of the run with one worker
ONE_TIMING = 0.1  # the margin of a real timing on a shared host
SEEDS = 0.1  # the margin for differences between seeds that a smooth curve does not show
SAME_EPOCHS = 1e-4  # equal algorithms reach the target after epochs that differ by less, from rounding
SAME_NOISE = 1e-3  # two values of `Noise.curve` count as equal if they differ by less


@dataclass(frozen=True)
class Noise:
    """The uncertainty of a run's time, as far as that one run shows it. Margins are fractions of that time.

    Args:
        epochs: the epochs to the target; None if the time does not depend on the curve, as for a throughput.
        curve: the margin from the curve: twice its noise, and the spacing of its evaluations if they are far apart.
        timing: the margin of real timings; 0 for virtual time, and None if it is unknown.
    """

    epochs: float | None = None
    curve: float = 0.0
    timing: float | None = 0.0

    @classmethod
    def from_throughput(cls, summary: Mapping[str, Any]) -> Self:
        """Return the noise of a run's throughput."""
        return cls(timing=_read_timing_margin(summary))

    @classmethod
    def from_target(cls, summary: Mapping[str, Any]) -> Self:
        """Return the noise of a run's time to its target."""
        noise_frac = summary.get(NOISE, 0.0)  # how far one standard deviation of the evaluations moves the crossing
        # The recorded uncertainty is that noise plus the distance between the two evaluations around the target.
        spacing_frac = summary["target/uncertainty_frac"] - noise_frac if is_rough(summary) else 0.0
        curve = math.hypot(2 * noise_frac, spacing_frac)
        return cls(summary.get("stat/epochs_to_target", math.nan), curve, _read_timing_margin(summary))


def estimate_margin(first: Noise, second: Noise) -> float:
    """Return the margin of the ratio of two runs' times. It leaves out timings whose noise is unknown.

    >>> round(estimate_margin(Noise(1.2, curve=0.2), Noise(1.5, curve=0.2)), 3)
    0.3
    >>> estimate_margin(Noise(1.2, curve=0.2), Noise(1.2, curve=0.2, timing=0.05))
    0.05
    """
    return math.hypot(estimate_curve_margin(first, second), first.timing or 0.0, second.timing or 0.0)


def estimate_curve_margin(first: Noise, second: Noise) -> float:
    """Return the margin of the ratio of two runs' epochs to the target."""
    if first.epochs is None or second.epochs is None:
        return 0.0
    has_same_epochs = math.isclose(first.epochs, second.epochs, rel_tol=SAME_EPOCHS)
    if has_same_epochs and math.isclose(first.curve, second.curve, abs_tol=SAME_NOISE):
        return 0.0  # both runs have the same loss curve, so its noise cancels in the ratio
    return math.hypot(first.curve, second.curve, SEEDS)


def estimate_timing_margin(spread: float, count: int) -> float:
    """Return the margin of the median of real timings, of which the longest is `spread` times the shortest.

    It is never below that of one timing, since timings that follow each other share the machine's speed of the moment.
    """
    # For 2 to 5 normally distributed timings, this formula gives about two standard errors of their median.
    return max(ONE_TIMING, 2.5 * math.log(spread) / count)


def _read_timing_margin(summary: Mapping[str, Any]) -> float:
    if summary.get("time/clock") == "virtual":
        return 0.0
    if "speedup/throughput_min" not in summary:  # the summary has no range of repeated timings
        return max(ONE_TIMING, summary.get(TIMING_MARGIN, 0.0))
    spread = summary["speedup/throughput_max"] / summary["speedup/throughput_min"]
    return estimate_timing_margin(spread, summary["speedup/timings"])
