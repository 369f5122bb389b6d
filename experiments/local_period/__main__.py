"""python -m experiments.local_period: shows how many local steps pay, by bandwidth.

Workers are in lockstep, without jitter, and values do not depend on the network: as in `gossip_crossover`, whole runs
measure the steps to the target, and short ones the seconds of a step and of an average. Each period uses
its best learning rate.
"""

import math
import sys
from collections.abc import Sequence
from pathlib import Path
from statistics import fmean

import plotly.graph_objects as go

from experiments.sweeping import SEEDS, TO_TARGET, Case, Experiment, Figures, Row, mean, short, where
from harness.compare.plots.lines import Line, lines
from harness.compare.plots.style import BLUE, GREEN, ORANGE, RED, Axis, bits_per_s

PERIODS = (1, 2, 4, 8, 16, 32, 64, 128)
STEPS = (0.4, 0.8)  # learning rates tried; the best of a period counts
BANDWIDTHS = (1.25e9, 1.25e8, 1.25e7, 1.25e6)  # bytes/s of a port
COMMON = (
    "algorithm=local_sgd",
    "algorithm.batch_size=8",
    "hardware.num_workers=8",
    "hardware.network.latency_s=1e-6",
)
SHORT = (f"budget.epochs={128 * 64 / 1438}", "budget.observations=1")  # 128 steps of every worker: whole periods
WHOLE = ("budget.epochs=16", *TO_TARGET)
CASES = [
    Case(
        {"bandwidth_bytes_per_s": bandwidth, "period": period},
        (*COMMON, *SHORT, f"algorithm.period={period}", f"hardware.network.bandwidth_bytes_per_s={bandwidth}"),
    )
    for bandwidth in BANDWIDTHS
    for period in PERIODS
]
CASES += [
    Case(
        {"period": period, "learning_rate": rate, "seed": seed},
        (*COMMON, *WHOLE, f"algorithm.period={period}", f"algorithm.learning_rate={rate}", f"seed={seed}"),
    )
    for period in PERIODS
    for rate in STEPS
    for seed in SEEDS
]


def by_step(rows: Sequence[Row], period: int) -> dict[float, float]:
    """Return the epochs to the target by learning rate, as means over seeds, without rates that never reach it."""
    found = {rate: mean(rows, "stat/epochs_to_target", period=period, learning_rate=rate) for rate in STEPS}
    return {rate: epochs for rate, epochs in found.items() if not math.isnan(epochs)}


def time_s(rows: Sequence[Row], bandwidth: float, period: int) -> float:
    """Return the seconds to the target. The last average counts whole, even if its period is cut short."""
    (timed,) = where(rows, bandwidth_bytes_per_s=bandwidth, period=period)
    step_s = timed["perf/time_per_epoch_s"] * timed["progress/epoch"] / timed["progress/update"]
    average_s = period * step_s * timed["perf/comm_frac"]
    epochs = by_step(rows, period)
    best = where(rows, period=period, learning_rate=min(epochs, key=epochs.__getitem__))
    steps = [row["stat/steps_to_target"] for row in best]
    return fmean(each * (step_s - average_s / period) + math.ceil(each / period) * average_s for each in steps)


def figures(rows: Sequence[Row]) -> Figures:
    """Return the best period and the seconds to the target by bandwidth, and the epochs by rate and period."""
    found: Figures = {
        f"epochs, step {rate}": {str(period): by_step(rows, period).get(rate) for period in PERIODS} for rate in STEPS
    }
    for bandwidth in BANDWIDTHS:
        seconds = {period: time_s(rows, bandwidth, period) for period in PERIODS}
        best = min(PERIODS, key=lambda period: seconds[period])
        found[f"{bandwidth:g} bytes/s"] = {"best": best, **{str(period): value for period, value in seconds.items()}}
    return short(found)


def draw(rows: Sequence[Row]) -> go.Figure:
    """Return a picture of the seconds to the target by period, with a ring around the best of each bandwidth."""
    curves = []
    for bandwidth, colour in zip(BANDWIDTHS, (BLUE, GREEN, ORANGE, RED), strict=True):
        times_s = [time_s(rows, bandwidth, period) for period in PERIODS]
        best = min(range(len(PERIODS)), key=times_s.__getitem__)
        curves.append(Line(PERIODS, times_s, bits_per_s(bandwidth), colour, marks="filled"))
        curves.append(Line([PERIODS[best]], [times_s[best]], colour=colour, stroke="", marks="ring"))
    period = Axis("steps between two averages (ring: the best)", log=True, ticks=PERIODS)
    return lines(
        curves, period, Axis("virtual s to the target", log=True), "8 workers, batches of 8, by bandwidth of a port"
    )


EXPERIMENT = Experiment(Path(__file__).parent, CASES, figures, draw)

if __name__ == "__main__":
    sys.exit(EXPERIMENT.main(sys.argv[1:]))
