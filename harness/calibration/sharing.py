"""Measures the cost of cache line contention for native kernels, with two workers on one small model.

The probes of memory.py do nothing but read and write. A kernel also computes and fetches rows, which hides part of its
waiting for cache lines. No problem of conf/ has a model of these sizes.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from functools import cache, partial

import numpy as np
import torch

from algorithms.base import Algorithm
from hardware.base import Hardware
from hardware.simulated.machine import Simulated
from harness.calibration import loops, twins
from harness.calibration.constant import MeasuredConstant
from harness.calibration.fit import NOTHING, Seconds
from harness.problems.base import Problem

# the number of features of each data set, and their distribution
ROWS = ((1024, "uniform"), (8192, "uniform"), (16_384, "zipf"))
SAMPLES = 60_000
QUICK_PART = 3  # a quick calibration divides `SAMPLES` by this, since simulating the samples takes most of its time
# guesses for the reciprocals of the constants; times are nearly linear in these reciprocals
GUESS = {"outstanding_clashes": 0.4, "outstanding_atomics": 0.8}


def seconds(machine: Hardware, is_quick: bool = False) -> dict[str, float]:
    """Return the seconds of an epoch of Hogwild on a machine, for each data set with plain and with atomic updates."""
    samples = SAMPLES // QUICK_PART if is_quick else SAMPLES
    times_s = {}
    for features, popularity in ROWS:
        for locking in ("none", "atomic"):
            hogwild = _build_hogwild(locking)
            execution = twins.executed(machine, hogwild, _build_problem(samples, features, popularity), samples)
            times_s[f"{features:,} shared weights, {popularity}, locking={locking}"] = execution.run_s
    return times_s


def fitted(rounds: Sequence[Seconds], twin: Simulated, is_quick: bool = False) -> Iterator[MeasuredConstant]:
    """Fit how many misses on contended lines overlap, on a simulated machine that knows all other costs of memory."""

    def simulated(reciprocals: Mapping[str, float]) -> Seconds:
        constants = {name: _count_lines_in_flight(fraction) for name, fraction in reciprocals.items()}
        return seconds(twins.changed(twin, constants), is_quick)

    medians = partial(np.median, axis=0)  # the latencies that these constants divide are medians too
    fit = loops.fitted(rounds, simulated, GUESS, dict.fromkeys(GUESS, 1.0), medians, 1 if is_quick else None)
    for constant in fit.described():
        yield replace(constant, value=_count_lines_in_flight(constant.value))


def _count_lines_in_flight(fraction: float) -> float:
    """Return the number of cache lines in flight if each costs this fraction of its latency."""
    return 1 / max(fraction, NOTHING)


@cache
def _build_hogwild(locking: str) -> Algorithm:
    return twins.option("algorithm/hogwild", learning_rate=0.1, locking=locking)


@cache
def _build_problem(samples: int, features: int, popularity: str) -> Problem:
    sizes = {"synthetic_samples": samples, "synthetic_features": features}
    problem = twins.option("problem/logistic_regression", synthetic_popularity=popularity, **sizes)
    problem.gather(torch.arange(1))  # otherwise every worker would generate the dataset
    return problem
