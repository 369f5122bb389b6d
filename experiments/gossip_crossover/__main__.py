"""python -m experiments.gossip_crossover: shows at which latencies and bandwidths averaging with two neighbours pays.

All methods here are in lockstep, without jitter: all steps take the same time, and the network does not change what is
learned. So whole runs measure the epochs to the target, and short ones the time of an epoch on each network. The time
to the target is their product, plus the time to average the workers' models at the end (docs/reference/metrics.md).
"""

import sys
from collections.abc import Sequence
from itertools import pairwise
from pathlib import Path

import plotly.graph_objects as go

from experiments.sweeping import SEEDS, TO_TARGET, Case, Experiment, Figures, Row, mean, short, where
from harness.compare.plots.lines import Line, lines
from harness.compare.plots.panels import side_by_side
from harness.compare.plots.style import BLUE, GREY, ORANGE, PlotAxis, bits_per_s, seconds
from harness.target import EXCHANGE

LATENCIES_S = (1e-6, 1e-5, 5e-5, 2e-4, 1e-3, 5e-3)
BANDWIDTHS = (1.25e9, 1.25e8, 5e7, 2.5e7, 1.25e7, 5e6, 1.25e6)  # bytes/s of a port
METHODS = {
    "all-reduce": ("algorithm=all_reduce",),
    "D-PSGD": ("algorithm=gossip", "algorithm.overlap=true"),
    "D-PSGD, no overlap": ("algorithm=gossip", "algorithm.overlap=false"),
}
COMMON = (  # operators are charged one by one: with hardware/compute=fixed nothing overlaps
    "hardware/compute=cascade_lake_core",
    "hardware.compute.operator_overhead_s=5e-5",
    "hardware.num_workers=8",
    "algorithm.batch_size=16",
    "algorithm.learning_rate=0.2",
)
SHORT = ("budget.epochs=0.5", "budget.observations=1")
WHOLE = ("budget.epochs=16", *TO_TARGET)


def network(latency_s: float, bandwidth: float) -> tuple[str, str]:
    """Return the settings of a network."""
    return f"hardware.network.latency_s={latency_s}", f"hardware.network.bandwidth_bytes_per_s={bandwidth}"


NETWORKS = [(latency_s, BANDWIDTHS[0]) for latency_s in LATENCIES_S]  # each latency at the highest bandwidth
NETWORKS += [(1e-6, bandwidth) for bandwidth in BANDWIDTHS[1:]]  # the other bandwidths at the lowest latency
CASES = [
    Case(
        {"method": method, "latency_s": latency_s, "bandwidth_bytes_per_s": bandwidth},
        (*settings, *COMMON, *SHORT, *network(latency_s, bandwidth)),
        keys=(EXCHANGE,),
    )
    for method, settings in METHODS.items()
    for latency_s, bandwidth in NETWORKS
]
CASES += [
    Case({"method": method, "seed": seed}, (*settings, *COMMON, *WHOLE, f"seed={seed}"))
    for method, settings in METHODS.items()
    for seed in SEEDS
]


def epochs(rows: Sequence[Row], method: str) -> float:
    """Return the epochs to the target, as the mean over seeds."""
    return sum(mean(rows, "stat/epochs_to_target", method=method, seed=seed) for seed in SEEDS) / len(SEEDS)


def speedup(rows: Sequence[Row], method: str, latency_s: float, bandwidth: float) -> float:
    """Return the speedup in time to the target over all-reduce."""
    labels = {"latency_s": latency_s, "bandwidth_bytes_per_s": bandwidth}
    return _compute_time_s(rows, "all-reduce", labels) / _compute_time_s(rows, method, labels)


def _compute_time_s(rows: Sequence[Row], method: str, network_labels: Row) -> float:
    """Return the time to the target on one network. Gossip's includes `EXCHANGE`, the final average of its models."""
    (short_run,) = where(rows, method=method, **network_labels)
    return short_run["perf/time_per_epoch_s"] * epochs(rows, method) + short_run.get(EXCHANGE, 0.0)


def crossings(places: Sequence[float], gains: Sequence[float]) -> list[float]:
    """Return the x at which the curve of `gains` over `places` passes 1, interpolated on a logarithmic x axis."""
    crossed_at = []
    for (left_x, left_gain), (right_x, right_gain) in pairwise(zip(places, gains, strict=True)):
        if (left_gain < 1) != (right_gain < 1):
            frac = (1 - left_gain) / (right_gain - left_gain)  # how far from the left point the gain is 1
            crossed_at.append(left_x * (right_x / left_x) ** frac)
    return crossed_at


def figures(rows: Sequence[Row]) -> Figures:
    """Return the epochs to the target, and the speedups over all-reduce."""
    quoted: Figures = {"epochs": {method: epochs(rows, method) for method in METHODS}}
    for method in ("D-PSGD", "D-PSGD, no overlap"):
        quoted[method] = {
            f"{latency_s:g} s, {bandwidth:g} bytes/s": speedup(rows, method, latency_s, bandwidth)
            for latency_s, bandwidth in NETWORKS
        }
    by_latency = [speedup(rows, "D-PSGD", latency_s, BANDWIDTHS[0]) for latency_s in LATENCIES_S]
    by_bandwidth = [speedup(rows, "D-PSGD", 1e-6, bandwidth) for bandwidth in BANDWIDTHS]
    quoted["crossover_latency_s"] = crossings(LATENCIES_S, by_latency)
    quoted["crossover_bandwidth_bytes_per_s"] = crossings(BANDWIDTHS, by_bandwidth)
    return short(quoted)


def _make_curves(rows: Sequence[Row], places: Sequence[float], networks: list[tuple[float, float]]) -> list[Line]:
    """Return each variant's speedups on these networks, at these places of the x axis, and a line at 1."""
    curves = []
    for method, colour in (("D-PSGD", BLUE), ("D-PSGD, no overlap", ORANGE)):
        gains = [speedup(rows, method, latency_s, bandwidth) for latency_s, bandwidth in networks]
        curves.append(Line(places, gains, method, colour, marks="filled"))
    return [*curves, Line([places[0], places[-1]], [1, 1], colour=GREY, stroke="dot")]


def draw(rows: Sequence[Row]) -> go.Figure:
    """Return a picture of the speedups over all-reduce, by latency and by bandwidth."""
    by_latency = _make_curves(rows, LATENCIES_S, [(latency_s, BANDWIDTHS[0]) for latency_s in LATENCIES_S])
    by_bandwidth = _make_curves(rows, BANDWIDTHS, [(1e-6, bandwidth) for bandwidth in BANDWIDTHS])
    latency = PlotAxis(
        "latency of a link, at 10 Gb/s", log=True, ticks={s: seconds(s) for s in (1e-6, 1e-5, 1e-4, 1e-3)}
    )
    ticks = {b: bits_per_s(b) for b in (1.25e9, 1.25e8, 1.25e7, 1.25e6)}
    bandwidth = PlotAxis("bandwidth of a port, at 1 µs", log=True, ticks=ticks, reverse=True)
    gain = PlotAxis("speedup over ring all-reduce", log=True, ticks=(1, 2, 5, 10), suffix="x")
    return side_by_side(
        lines(by_latency, latency, gain, "A step waits for 1 message, not for 14"),
        lines(by_bandwidth, bandwidth, PlotAxis(limits=(0.8, 1.35), suffix="x"), "A port sends 2 models, not 1.75"),
    )


EXPERIMENT = Experiment(Path(__file__).parent, CASES, figures, draw)

if __name__ == "__main__":
    sys.exit(EXPERIMENT.main(sys.argv[1:]))
