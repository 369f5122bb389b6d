"""python -m experiments.bounded_staleness: shows which workers wait, under jitter and with a permanent straggler.

"SSP s" is a stale synchronous server, whose workers may push up to s gradients more than the slowest one.
"SSP 0" is bulk synchronous (BSP). In this file, a `step` is a step size, that is, a learning rate.
"""

import sys
from collections.abc import Sequence
from itertools import product
from pathlib import Path

import plotly.graph_objects as go

from experiments.sweeping import FEW_ROWS, SEEDS, Case, Experiment, Figures, Row, choose_best, mean, short, where
from harness.compare.plots.bars import bars
from harness.compare.plots.panels import side_by_side
from harness.compare.plots.style import BLUE, GREEN, GREY, ORANGE, PlotAxis

WORKERS, BATCH = 8, 16
STEPS = (0.05, 0.07, 0.1, 0.14, 0.2)  # learning rates for one batch; under jitter each method uses its best
SAME = 0.07  # the learning rate that all methods share with a straggler, and when throughputs are compared
SITUATIONS = {"jitter": "hardware.compute.jitter=exponential", "straggler": "hardware.stragglers={3: 5.0}"}
SERVER = "algorithm=parameter_server"
METHODS: dict[str, tuple[str, ...]] = {
    f"SSP {staleness}": (SERVER, "algorithm.consistency=bounded_staleness", f"algorithm.staleness={staleness}")
    for staleness in (0, 3, 10)
}
METHODS["backup 1"] = (SERVER, "algorithm.consistency=backup_workers", "algorithm.backups=1")
METHODS["AD-PSGD"] = ("algorithm=ad_psgd",)
METHODS["all-reduce"] = ("algorithm=all_reduce",)
# A method that averages batches multiplies its learning rate by their number (linear scaling).
AVERAGED = {"backup 1": WORKERS - 1, "AD-PSGD": WORKERS, "all-reduce": WORKERS}
EPOCHS = 8
LONGER = 24  # SSP gets s pushes ahead of a straggler only once; runs of this many epochs show that gain fading


def case(situation: str, method: str, step: float, seed: int, epochs: int = EPOCHS) -> Case:
    """Return one run with the learning rate `step`. It uses all its epochs, and all count for its throughput."""
    length = (f"budget.epochs={epochs}", *FEW_ROWS, f"algorithm.batch_size={BATCH}")
    step_size = f"algorithm.learning_rate={AVERAGED.get(method, 1) * step:g}"
    workers = SITUATIONS[situation], f"hardware.num_workers={WORKERS}", f"seed={seed}"
    labels = {"situation": situation, "method": method, "step": step, "seed": seed, "epochs": epochs}
    return Case(labels, (*METHODS[method], step_size, *length, *workers), ("train/loss",))


CASES = [case("jitter", method, step, seed) for method, step, seed in product(METHODS, STEPS, SEEDS)]
CASES += [case("straggler", method, SAME, seed) for method, seed in product(METHODS, SEEDS)]
CASES += [case("straggler", method, SAME, 0, LONGER) for method in ("SSP 0", "SSP 3", "SSP 10")]


def chosen(rows: Sequence[Row], situation: str, method: str) -> list[Row]:
    """Return the rows of all seeds; under jitter, for the learning rate that reaches the target first on average."""
    return choose_best(where(rows, situation=situation, method=method, epochs=EPOCHS), "step", "target/time_s")


def speedup(rows: Sequence[Row], situation: str, method: str) -> float:
    """Return the speedup in time to the target.

    Servers are compared with BSP, and methods that average models with all-reduce.
    """
    base = "all-reduce" if method == "AD-PSGD" else "SSP 0"
    method_s, base_s = (mean(chosen(rows, situation, name), "target/time_s") for name in (method, base))
    return base_s / method_s


def throughput(rows: Sequence[Row], situation: str, method: str, epochs: int = EPOCHS) -> float:
    """Return a method's throughput divided by that of BSP, both with the learning rate `SAME` and the seed 0."""
    labels = {"step": SAME, "seed": 0, "epochs": epochs}
    samples_per_s = mean(rows, "perf/samples_per_s", situation=situation, method=method, **labels)
    return samples_per_s / mean(rows, "perf/samples_per_s", situation=situation, method="SSP 0", **labels)


def figures(rows: Sequence[Row]) -> Figures:
    """Return the speedups and throughputs. Under jitter, add the best rates, and the updates relative to BSP's."""
    quoted: Figures = {}
    for situation in SITUATIONS:
        quoted[situation] = {method: speedup(rows, situation, method) for method in METHODS if method != "SSP 0"}
    best = {method: chosen(rows, "jitter", method) for method in METHODS}
    quoted["best_step"] = {method: runs[0]["step"] for method, runs in best.items()}
    # SSP and BSP make one update for each batch, so the ratio of their epochs to the target is that of their updates.
    key = "stat/epochs_to_target"
    at_best_rate = {method: mean(runs, key) for method, runs in best.items()}
    quoted["updates"] = {method: at_best_rate[method] / at_best_rate["SSP 0"] for method in ("SSP 3", "SSP 10")}
    at_same_rate = {method: mean(rows, key, situation="jitter", method=method, step=SAME) for method in METHODS}
    quoted["updates_same_step"] = {name: at_same_rate[name] / at_same_rate["SSP 0"] for name in ("SSP 3", "SSP 10")}
    quoted["jitter_throughput"] = {name: throughput(rows, "jitter", name) for name in ("SSP 3", "SSP 10")}
    quoted["straggler_throughput"] = {}
    for method in ("SSP 3", "SSP 10"):
        by_length = {f"{length} epochs": throughput(rows, "straggler", method, length) for length in (EPOCHS, LONGER)}
        quoted["straggler_throughput"][method] = by_length
    return short(quoted)


BARS = {
    "BSP (servers, s = 0)": "SSP 0",
    "SSP, s = 3": "SSP 3",
    "SSP, s = 10": "SSP 10",
    "backup workers, b = 1": "backup 1",
    "all-reduce": "all-reduce",
    "AD-PSGD, ring": "AD-PSGD",
}
TITLES = {"jitter": "The times of batches are random", "straggler": "One worker is always 5 times as slow"}


def draw(rows: Sequence[Row]) -> go.Figure:
    """Return the milliseconds to the target: a bar for the mean over seeds, a dot for each."""
    colours = (GREY, BLUE, BLUE, ORANGE, GREY, GREEN)
    panels = []
    for situation, title in TITLES.items():
        times_ms = {}
        for name, method in BARS.items():
            times_ms[name] = [1e3 * row["target/time_s"] for row in chosen(rows, situation, method)]
        panels.append(bars(times_ms, PlotAxis("virtual ms to the target"), title, colours))
    return side_by_side(*panels)


EXPERIMENT = Experiment(Path(__file__).parent, CASES, figures, draw)

if __name__ == "__main__":
    sys.exit(EXPERIMENT.main(sys.argv[1:]))
