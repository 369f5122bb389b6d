"""python -m experiments.sharded_servers: compares a step's 2 successive messages to servers with a ring's 2 (P - 1)."""

import sys
from collections.abc import Sequence
from pathlib import Path

import plotly.graph_objects as go

from experiments.sweeping import Case, Experiment, Figures, Row, mean, short
from harness.compare.plots.lines import Line, lines
from harness.compare.plots.style import BLUE, GREY, ORANGE, SKY, PlotAxis, seconds

LATENCIES_S = (1e-5, 1e-4, 1e-3, 1e-2)
SERVERS = (1, 2, 4, 8)
METHODS: dict[str, tuple[str, ...]] = {
    "ring": ("algorithm=all_reduce",),
    "halving-doubling": ("algorithm=all_reduce", "hardware.protocol.algorithms={all_reduce: halving_doubling}"),
}
_SYNCHRONOUS = ("algorithm=parameter_server", "algorithm.consistency=synchronous")
METHODS |= {
    f"{count} server{'s' if count > 1 else ''}": (*_SYNCHRONOUS, f"algorithm.num_servers={count}") for count in SERVERS
}
_SHORT = ("budget.epochs=1", "budget.observations=1")
COMMON = ("algorithm.batch_size=16", "hardware.num_workers=8", "hardware.network.bandwidth_bytes_per_s=1.25e8", *_SHORT)
CASES = [
    Case({"latency_s": latency_s, "method": method}, (*settings, *COMMON, f"hardware.network.latency_s={latency_s}"))
    for latency_s in LATENCIES_S
    for method, settings in METHODS.items()
]


def step_s(rows: Sequence[Row], latency_s: float, method: str) -> float:
    """Return the seconds of a step with 8 x 16 samples; all methods take the same steps."""
    return 8 * 16 / mean(rows, "perf/samples_per_s", latency_s=latency_s, method=method)


def figures(rows: Sequence[Row]) -> Figures:
    """Return each method's throughput divided by that of the ring, by latency."""
    gains: Figures = {}
    for latency_s in LATENCIES_S:
        ring_s = step_s(rows, latency_s, "ring")
        gains[f"{latency_s:g} s"] = {method: ring_s / step_s(rows, latency_s, method) for method in METHODS}
    return short(gains)


def draw(rows: Sequence[Row]) -> go.Figure:
    """Return a picture of the throughput over that of the ring, by latency."""
    gains = figures(rows)
    colours = {"8 servers": BLUE, "halving-doubling": ORANGE, "1 server": SKY, "ring": GREY}
    curves = []
    for method, colour in colours.items():
        method_gains = [by_method[method] for by_method in gains.values()]
        curves.append(Line(LATENCIES_S, method_gains, method, colour, marks="filled"))
    ticks = {latency_s: seconds(latency_s) for latency_s in LATENCIES_S}
    latency = PlotAxis("latency of a link, at 1 Gb/s", log=True, ticks=ticks)
    gain = PlotAxis("throughput over that of ring all-reduce", limits=(0, 6.8), suffix="x")
    return lines(curves, latency, gain, "8 workers, batches of 16, the same steps")


EXPERIMENT = Experiment(Path(__file__).parent, CASES, figures, draw)

if __name__ == "__main__":
    sys.exit(EXPERIMENT.main(sys.argv[1:]))
