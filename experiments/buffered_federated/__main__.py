"""python -m experiments.buffered_federated: compares FedBuff with FedAvg in client trips and in time.

A client trip is one client's download, training and upload. The concurrency is the number of clients that train at a
time. FedAvg takes a step for that many trips, and FedBuff for K of them. The server's learning rate is tuned, since
FedBuff's discount of stale changes would otherwise just give it shorter steps.
"""

import sys
from collections.abc import Sequence
from itertools import product
from pathlib import Path

import plotly.graph_objects as go

from experiments.sweeping import FEW_ROWS, SEEDS, Case, Experiment, Figures, Row, choose_best, mean, short, where
from harness.compare.plots.bars import bars
from harness.compare.plots.panels import side_by_side
from harness.compare.plots.style import BLUE, GREY, PlotAxis

CLIENTS = 100
_LOCAL_TRAINING = ("algorithm.local_epochs=3", "algorithm.batch_size=14", "algorithm.learning_rate=0.2")
COMMON = (f"algorithm.num_clients={CLIENTS}", *_LOCAL_TRAINING, "algorithm/partition=dirichlet", *FEW_ROWS)
BUFFER = 10  # K; it is also the default concurrency below, at which a step of either method takes as many trips
FEDAVG = "FedAvg"
FEDBUFF = f"FedBuff, K = {BUFFER}"
METHODS = {
    FEDAVG: ("algorithm=federated",),
    FEDBUFF: ("algorithm=fedbuff", f"algorithm.buffer_size={BUFFER}", "algorithm.staleness_exponent=0.5"),
}
DEVICES = ("classes",)  # options of `algorithm/devices`; "classes" gives each client one of three speeds
# The epochs of a run, by concurrency and method. They are enough to tell whether the run reaches the target.
EPOCHS = {10: {FEDAVG: 15, FEDBUFF: 15}, 50: {FEDAVG: 39, FEDBUFF: 30}}
SERVER_RATES = (1.4, 2.0, 3.0)  # each method uses its best at each concurrency


def make_case(devices: str, method: str, concurrency: int, rate: float, seed: int) -> Case:
    """Return one run, in which `rate` is the learning rate of the server."""
    settings = [*METHODS[method], *COMMON, f"algorithm/devices={devices}", f"algorithm.server_learning_rate={rate}"]
    settings += [f"hardware.num_workers={concurrency}", f"budget.epochs={EPOCHS[concurrency][method]}", f"seed={seed}"]
    if method == FEDAVG:
        settings.append(f"algorithm.participation={concurrency / CLIENTS}")
    labels = {"devices": devices, "method": method, "concurrency": concurrency, "server_rate": rate, "seed": seed}
    return Case(labels, tuple(settings), ("train/loss",))


CASES = [
    make_case(devices, method, concurrency, rate, seed)
    for devices, concurrency, method, rate, seed in product(DEVICES, EPOCHS, METHODS, SERVER_RATES, SEEDS)
]


def choose_runs(rows: Sequence[Row], devices: str, method: str, concurrency: int = BUFFER) -> list[Row]:
    """Return the rows of the server's learning rate that needs the fewest client trips. Each gets the key `trips`."""
    key = "stat/steps_to_target"
    best = choose_best(where(rows, devices=devices, method=method, concurrency=concurrency), "server_rate", key)
    trips_per_step = concurrency if method == FEDAVG else BUFFER
    return [row | {"trips": trips_per_step * row[key]} for row in best]


def rounds(rows: Sequence[Row], devices: str, method: str, concurrency: int = BUFFER) -> float:
    """Return the server's steps to the target."""
    return mean(choose_runs(rows, devices, method, concurrency), "stat/steps_to_target")


def time_s(rows: Sequence[Row], devices: str, method: str, concurrency: int = BUFFER) -> float:
    """Return the seconds to the target."""
    return mean(choose_runs(rows, devices, method, concurrency), "target/time_s")


def figures(rows: Sequence[Row]) -> Figures:
    """Return, by concurrency, each method's best rate and its mean costs to the target, and how FedBuff compares."""
    quoted: Figures = {}
    for concurrency in EPOCHS:
        costs: Figures = {}
        for method in METHODS:
            best = choose_runs(rows, "classes", method, concurrency)
            costs[method] = {
                "server_rate": best[0]["server_rate"],
                "steps": rounds(rows, "classes", method, concurrency),
                "trips": mean(best, "trips"),
                "time_s": time_s(rows, "classes", method, concurrency),
            }
        costs["trips_ratio"] = costs[FEDBUFF]["trips"] / costs[FEDAVG]["trips"]
        costs["speedup"] = costs[FEDAVG]["time_s"] / costs[FEDBUFF]["time_s"]
        quoted[f"{concurrency} at a time"] = costs
    return short(quoted)


def draw(rows: Sequence[Row]) -> go.Figure:
    """Return a picture of the client trips and the time to the target: a bar for the mean, a dot for each seed."""
    trips = {}
    times_ms = {}
    for concurrency in EPOCHS:
        for name, method in (("FedAvg", FEDAVG), ("FedBuff", FEDBUFF)):
            runs = choose_runs(rows, "classes", method, concurrency)
            label = f"{name}, {concurrency} at once"
            trips[label] = [row["trips"] for row in runs]
            times_ms[label] = [1e3 * row["target/time_s"] for row in runs]
    return side_by_side(
        bars(trips, PlotAxis("client trips to the target"), "Work of the clients", (GREY, BLUE)),
        bars(times_ms, PlotAxis("virtual ms to the target"), "Time", (GREY, BLUE)),
    )


EXPERIMENT = Experiment(Path(__file__).parent, CASES, figures, draw)

if __name__ == "__main__":
    sys.exit(EXPERIMENT.main(sys.argv[1:]))
