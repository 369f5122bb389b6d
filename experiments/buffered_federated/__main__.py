"""python -m experiments.buffered_federated: rounds wait for their slowest client, a buffer does not."""

import sys
from collections.abc import Sequence
from pathlib import Path

import plotly.graph_objects as go

from experiments.sweeping import SEEDS, TO_TARGET, Case, Experiment, Figures, Row, mean, short, where
from harness.compare.plots.bars import bars
from harness.compare.plots.panels import side_by_side
from harness.compare.plots.style import BLUE, GREY, SKY, Axis

COMMON = (
    "algorithm.num_clients=100",
    "algorithm.local_epochs=3",
    "algorithm.batch_size=14",
    "algorithm.learning_rate=0.2",
    "algorithm/partition=dirichlet",
    "hardware.num_workers=10",
    "budget.epochs=20",
    *TO_TARGET,
)
METHODS = {  # ten clients at a time; the server steps after ten changes or five
    "FedAvg": ("algorithm=federated", "algorithm.participation=0.1"),
    "FedBuff, K = 10": ("algorithm=fedbuff", "algorithm.buffer_size=10"),
    "FedBuff, K = 5": ("algorithm=fedbuff", "algorithm.buffer_size=5"),
}
DEVICES = ("equal", "classes")
CASES = [
    Case(
        {"devices": devices, "method": method, "seed": seed},
        (*settings, *COMMON, f"algorithm/devices={devices}", f"seed={seed}"),
    )
    for devices in DEVICES
    for method, settings in METHODS.items()
    for seed in SEEDS
]


def rounds(rows: Sequence[Row], devices: str, method: str) -> float:
    """Return the server's steps to the target."""
    return mean(rows, "stat/steps_to_target", devices=devices, method=method)


def time_s(rows: Sequence[Row], devices: str, method: str) -> float:
    """Return the seconds to the target."""
    return mean(rows, "target/time_s", devices=devices, method=method)


def figures(rows: Sequence[Row]) -> Figures:
    """Return the rounds and seconds to the target, as means over seeds, and those of FedBuff over FedAvg's."""
    found: Figures = {}
    for devices in DEVICES:
        many = {method: rounds(rows, devices, method) for method in METHODS}
        long_s = {method: time_s(rows, devices, method) for method in METHODS}
        found[devices] = {method: {"rounds": many[method], "time_s": long_s[method]} for method in METHODS}
        for method in ("FedBuff, K = 10", "FedBuff, K = 5"):
            found[devices][method] |= {"more_rounds": many[method] / many["FedAvg"]}
            found[devices][method] |= {"speedup": long_s["FedAvg"] / long_s[method]}
    return short(found)


def draw(rows: Sequence[Row]) -> go.Figure:
    """Return a picture of rounds and time to the target on different devices.

    A bar is the mean over seeds, a dot one seed.
    """
    found = {method: where(rows, devices="classes", method=method) for method in METHODS}
    many = {name: [rounds([row], "classes", name) for row in own] for name, own in found.items()}
    long_ms = {name: [1e3 * row["target/time_s"] for row in own] for name, own in found.items()}
    colours = (GREY, BLUE, SKY)
    return side_by_side(
        bars(many, Axis("server's steps to the target"), "More rounds", colours),
        bars(long_ms, Axis("virtual ms to the target"), "Less time", colours),
    )


EXPERIMENT = Experiment(Path(__file__).parent, CASES, figures, draw)

if __name__ == "__main__":
    sys.exit(EXPERIMENT.main(sys.argv[1:]))
