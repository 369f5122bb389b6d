"""Measures Hogwild's speedup over the sparsity of the data on this machine, and predicts it with `sim_here`.

    python -m experiments.sparsity

It prints one JSON line, and draws the picture of docs/guides/hogwild.md. The mean nonzeros of a row are fixed,
so sparser data have more features and a larger model. Each timing is divided by that of sequential SGD just before it,
and the repeats of a point are spread over the whole experiment. It needs idle cores.
"""

import argparse
import json
import math
import statistics
import sys
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

import plotly.graph_objects as go
import torch

from experiments.pictures import save
from harness.compare.plots.lines import Line, lines
from harness.compare.plots.panels import join_in_two_columns
from harness.compare.plots.style import BLUE, GREY, RED, PlotAxis
from harness.errors import require
from harness.problems.base import Problem
from harness.runner.build import build_setup
from harness.runner.program.making import make_program
from harness.runner.setup import Setup
from harness.settings.composing import composed
from harness.terminal.console import status_of

PICTURE = Path(__file__).parents[2] / "docs/pictures/hogwild_over_sparsity.svg"
NONZEROS = 30
SPARSITIES = (10, 100, 1_000, 10_000, 100_000)  # features for each nonzero of a row
POPULARITIES = {"uniform": "All features equally frequent", "zipf": "A few features in most rows, as in text"}
SHARINGS = {"shared": ("one model", RED), "replica_per_worker": ("a replica each", BLUE)}
PROBLEM = ("problem=logistic_regression", f"problem.synthetic_nonzeros_per_sample={NONZEROS}")
RUN = (*PROBLEM, "budget.observations=1", "tracking=none", "baseline=none")
TIMED_S = 0.2  # the length of a real run, of which starting the threads is then a small part
SHORT_EPOCHS = 3  # the length of a simulated run, and of the real one that warms up
Row = dict[str, Any]


def build_setups(hardware: str, num_workers: int) -> dict[str, Setup]:
    """Return the setups by name: first sequential SGD, then Hogwild with each way of sharing the model."""
    overrides = {"sgd": ["algorithm=sgd", "algorithm.batch_size=1", "hardware.num_workers=1"]}
    hogwild_workers = f"hardware.num_workers={num_workers}"
    for sharing in SHARINGS:
        overrides[sharing] = ["algorithm=hogwild", f"algorithm.sharing={sharing}", hogwild_workers]
    # Building Hogwild may add to the stored calibration. So SGD is built last, and all setups get the same calibration.
    built = {}
    for name in reversed(overrides):
        built[name] = build_setup(composed([*RUN, f"hardware={hardware}", *overrides[name]], as_hydra=True))
    return {name: built[name] for name in overrides}


def time_epoch_s(setup: Setup, problem: Problem, epochs: int) -> float:
    """Train on a problem, without looking for a target, and return the mean seconds of an epoch."""
    budget = replace(setup.settings.budget, epochs=epochs)
    setup = replace(setup, problem=problem, settings=replace(setup.settings, budget=budget))
    execution = setup.machine.execute(make_program(setup), lambda samples: None)
    if execution.failure is not None:
        raise execution.failure
    return execution.run_s / epochs


def measure_speedups(real: dict[str, Setup], twins: dict[str, Setup], repeats: int) -> list[Row]:
    """Return a row for each popularity, sparsity and sharing, with the speedups of `real` and its simulated `twins`."""
    base_problem: Any = real["sgd"].problem
    problems = {}  # by point, which is (popularity, sparsity)
    for popularity in POPULARITIES:
        for sparsity in SPARSITIES:
            changes = {"synthetic_popularity": popularity, "synthetic_features": NONZEROS * sparsity}
            problems[popularity, sparsity] = replace(base_problem, **changes)
    rows: dict[tuple, Row] = {}  # by point and sharing
    epochs = {}  # by point and name of a real setup, the epochs that take about `TIMED_S`
    for point, problem in problems.items():  # the first pass warms up the real setups, and simulates the twins
        popularity, sparsity = point
        for name, setup in real.items():
            epochs[point, name] = math.ceil(TIMED_S / time_epoch_s(setup, problem, SHORT_EPOCHS))
        epoch_s = {name: time_epoch_s(setup, problem, SHORT_EPOCHS) for name, setup in twins.items()}
        for sharing in SHARINGS:
            labels = {"popularity": popularity, "sparsity": sparsity, "sharing": sharing}
            rows[point, sharing] = labels | {"simulated": round(epoch_s["sgd"] / epoch_s[sharing], 3), "real": []}
    for point, problem in list(problems.items()) * repeats:  # each further pass times every point once for real
        epoch_s = {name: time_epoch_s(setup, problem, epochs[point, name]) for name, setup in real.items()}
        for sharing in SHARINGS:
            rows[point, sharing]["real"].append(round(epoch_s["sgd"] / epoch_s[sharing], 3))
    return [row | {"real_median": round(statistics.median(row["real"]), 3)} for row in rows.values()]


def draw_speedups(rows: Sequence[Row], num_workers: int) -> go.Figure:
    """Return a panel for each popularity. Bands go from the lowest to the highest measured speedup."""
    top = 1.05 * max(num_workers, *(max(row["simulated"], *row["real"]) for row in rows))
    x_axis = PlotAxis("features for each nonzero of a row", log=True, ticks={n: f"{n:,}" for n in SPARSITIES})
    y_axis = PlotAxis(f"throughput of {num_workers} cores over one", limits=(0, top), suffix="x")
    panels = []
    for popularity, title in POPULARITIES.items():
        curves = [Line(SPARSITIES, [1] * len(SPARSITIES), colour=GREY, stroke="dot")]
        for sharing, (name, colour) in SHARINGS.items():
            points = [row for row in rows if (row["popularity"], row["sharing"]) == (popularity, sharing)]
            measured = Line(SPARSITIES, [row["real_median"] for row in points], f"{name}, real", colour, marks="filled")
            low = [min(row["real"]) for row in points]
            high = [max(row["real"]) for row in points]
            twin = Line(SPARSITIES, [row["simulated"] for row in points], f"{name}, sim_here", colour, "dash", "hollow")
            curves += [replace(measured, low=low, high=high), twin]
        panels.append(lines(curves, x_axis, y_axis, title))
    return join_in_two_columns(*panels)


def main(arguments: Sequence[str]) -> int:
    """Run the command; return the exit status."""
    parser = argparse.ArgumentParser("python -m experiments.sparsity", description=__doc__.splitlines()[0])
    parser.add_argument("--workers", type=int, default=2, help="the number of Hogwild's cores")
    parser.add_argument("--repeats", type=int, default=5, help="the number of timings of each point")
    parser.add_argument("--picture", type=Path, default=PICTURE, help="the SVG file to write")
    options = parser.parse_args(arguments)
    require(options.repeats > 0, "--repeats", "must be >= 1", options.repeats)
    torch.set_num_threads(1)
    real = build_setups("cpu", options.workers)
    rows = measure_speedups(real, build_setups("sim_here", options.workers), options.repeats)
    errors = [abs(row["simulated"] / row["real_median"] - 1) for row in rows]
    error_frac = {"median": round(statistics.median(errors), 3), "max": round(max(errors), 3)}
    print(json.dumps({"experiment": "sparsity", "workers": options.workers, "error_frac": error_frac, "rows": rows}))
    save(draw_speedups(rows, options.workers), options.picture)
    return 0


if __name__ == "__main__":
    sys.exit(status_of(lambda: main(sys.argv[1:])))
