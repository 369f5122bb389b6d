"""python -m experiments.sockets: workers on four sockets share one model, or one for each socket, or have one each."""

import sys
from collections.abc import Sequence
from pathlib import Path

import plotly.graph_objects as go

from experiments.sweeping import FEW_ROWS, Case, Experiment, Figures, Row, mean, short, where
from harness.compare.plots.lines import Line, lines
from harness.compare.plots.panels import side_by_side
from harness.compare.plots.style import BLUE, GREEN, GREY, RED, PlotAxis

WORKERS = (1, 2, 4, 8, 16, 32, 64)
SHARINGS = {"shared": "one model", "replica_per_node": "one a socket", "replica_per_worker": "one a worker"}
MACHINE = (
    "hardware=sim_numa4",
    "hardware/compute=cascade_lake_core",
    "hardware.memory.cores_per_socket=16",
    f"hardware.memory.local_bytes_per_s={113.1e9 / 16}",  # cores share their socket's bandwidth
    f"hardware.memory.remote_bytes_per_s={34.3e9 / 16}",
    "data=sharded_per_node",
)
_PROBLEM = ("problem=logistic_regression", "problem.synthetic_samples=20000")
RUN = (*_PROBLEM, "algorithm=hogwild", "algorithm.merge_every=1024", "budget.epochs=15", *FEW_ROWS)
CASES = [
    Case(
        {"sharing": sharing, "workers": workers},
        (*MACHINE, *RUN, f"algorithm.sharing={sharing}", f"hardware.num_workers={workers}"),
        ("target/value", "train/loss"),
    )
    for sharing in SHARINGS
    for workers in WORKERS
]


def speedup(rows: Sequence[Row], key: str, sharing: str, workers: int) -> float:
    """Return the speedup over one worker, measured by the metric `key`, which is a rate or a time."""
    alone, together = (mean(rows, key, sharing=sharing, workers=count) for count in (1, workers))
    return alone / together if key.endswith("time_s") else together / alone


def figures(rows: Sequence[Row]) -> Figures:
    """Return the speedups by sharing and workers. Runs without a time to the target are left out of that speedup."""
    speedups: Figures = {}
    for name, key in (("throughput", "perf/samples_per_s"), ("to the target", "target/time_s")):
        rows_with_key = [row for row in rows if key in row]
        speedups[name] = {}
        for sharing in SHARINGS:
            counts = [row["workers"] for row in where(rows_with_key, sharing=sharing)]
            speedups[name][sharing] = {str(workers): speedup(rows, key, sharing, workers) for workers in counts}
    return short(speedups)


def draw(rows: Sequence[Row]) -> go.Figure:
    """Return a picture of the speedups in throughput and in time to the target, by workers."""
    colours = dict(zip(SHARINGS, (RED, GREEN, BLUE), strict=True))
    workers = PlotAxis("workers on four sockets", log=True, ticks=WORKERS)
    gain = PlotAxis(log=True, ticks=(0.5, *WORKERS), suffix="x")
    panels = []
    for title, curves in figures(rows).items():
        drawn = [Line(WORKERS, WORKERS, "ideal", GREY, "dot")]
        for sharing, curve in curves.items():
            counts = [int(count) for count in curve]
            drawn.append(Line(counts, list(curve.values()), SHARINGS[sharing], colours[sharing], marks="filled"))
        panels.append(lines(drawn, workers, gain, f"Speedup: {title}"))
    return side_by_side(*panels)


EXPERIMENT = Experiment(Path(__file__).parent, CASES, figures, draw)

if __name__ == "__main__":
    sys.exit(EXPERIMENT.main(sys.argv[1:]))
