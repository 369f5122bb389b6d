"""python -m experiments.four_sites: Llama 3 8B on four sites of 8 H100s, with slow links between them."""

import sys
from collections.abc import Sequence
from itertools import product
from pathlib import Path

import plotly.graph_objects as go

from experiments.sweeping import Case, Experiment, Figures, Row, short, where
from harness.compare.plots.lines import Line, lines
from harness.compare.plots.panels import side_by_side
from harness.compare.plots.style import BLUE, GREEN, RED, PlotAxis

GIGABIT = 1.25e8  # bytes/s
GIGABITS = (1, 3, 10, 30, 100, 400)
TRAINED_GIGABITS = 10  # this and the next two are for the runs that train; the other runs only predict a step
TRAINED_PERIOD = 20
TRAINED_S = 150  # their budget of virtual seconds
SITES = ("hardware=sim_sites", "hardware/compute=h100", "algorithm/optimizer=adamw")
REPLICAS = ("algorithm/inner=fsdp", "algorithm.evaluate=mean")
METHODS = {  # DDP itself does not fit: each site shards the model, and all sites average every step's gradient
    "data parallel": ("algorithm=fsdp", "algorithm.shard_size=8"),
    "DiLoCo": ("algorithm=diloco", *REPLICAS),
    "Streaming DiLoCo": ("algorithm=streaming_diloco", *REPLICAS, "algorithm.delay=5"),
}
SMALL = ("problem=transformer", "problem.layers=1", "timed_as=transformer_8b", "algorithm.learning_rate=0.01")
LENGTH = (f"budget.seconds={TRAINED_S}", "budget.observations=12", "target.loss=null")


def settings(method: str, gigabits: float, period: int, fragments: int) -> tuple[str, ...]:
    """Return the settings of a method on the sites. Both DiLoCos use `period`, and only Streaming `fragments`."""
    bandwidth = f"hardware.network.site_bandwidth_bytes_per_s={gigabits * GIGABIT}"
    periods = [f"algorithm.period={period}"] if "DiLoCo" in method else []
    if "Streaming" in method:
        periods.append(f"algorithm.fragments={fragments}")
    return *METHODS[method], *SITES, bandwidth, *periods


CASES = [  # these train a small model, which is timed as the large one
    Case(
        {"method": method, "trains": True, "gigabits": TRAINED_GIGABITS},
        (*settings(method, TRAINED_GIGABITS, TRAINED_PERIOD, fragments=3), *SMALL, *LENGTH),
        keys=("eval/loss", "timed_as/step_s", "timed_as/predicted_step_s"),
        history=("time/run_s", "eval/loss"),
    )
    for method in METHODS
]
CASES += [  # these only predict a step of the large model
    Case(
        {"method": method, "trains": False, "gigabits": gigabits},
        (*settings(method, gigabits, period=100, fragments=11), "problem=transformer_8b"),
    )
    for method, gigabits in product(METHODS, GIGABITS)
]


def utilisations(rows: Sequence[Row], method: str) -> list[float]:
    """Return for each bandwidth the fastest step of any method and bandwidth, divided by this method's mean step.

    So where a concurrent collective slows the computation down, the extra time does not count as useful.
    """
    fastest_s = min(row["predicted/step_s"] for row in where(rows, trains=False))
    return [fastest_s / row["predicted/step_s"] for row in where(rows, method=method, trains=False)]


def figures(rows: Sequence[Row]) -> Figures:
    """Return each method's step at 1 Gb/s, its utilisations, and how far it has trained the small model."""
    quoted: Figures = {}
    for method in METHODS:
        (slowest,) = where(rows, method=method, gigabits=1)
        (trained,) = where(rows, method=method, trains=True)
        quoted[method] = {"step_s": slowest["predicted/step_s"], "utilisation": utilisations(rows, method)}
        quoted[method] |= {"samples": round(trained["perf/samples_per_s"] * trained["history/time/run_s"][-1])}
        quoted[method] |= {"loss": trained["eval/loss"]}
    return short(quoted)


def draw(rows: Sequence[Row]) -> go.Figure:
    """Return a picture of utilisation over bandwidth, and of the small model's loss over the large model's time."""
    used = []
    losses = []
    for method, colour in zip(METHODS, (RED, BLUE, GREEN), strict=True):
        used.append(Line(GIGABITS, [100 * frac for frac in utilisations(rows, method)], method, colour, marks="filled"))
        (trained,) = where(rows, method=method, trains=True)
        losses.append(Line(trained["history/time/run_s"], trained["history/eval/loss"], method, colour))
    bandwidth = PlotAxis("bandwidth of a site (Gb/s)", log=True, ticks=GIGABITS)
    clock = PlotAxis(f"time of the 8B model at {TRAINED_GIGABITS} Gb/s (virtual s)")
    title = f"A small model timed as 8B, period {TRAINED_PERIOD}"
    return side_by_side(
        lines(used, bandwidth, PlotAxis("compute utilisation", limits=(0, 103), suffix="%"), "8B, period 100"),
        lines(losses, clock, PlotAxis("held-out loss of the small model"), title),
    )


EXPERIMENT = Experiment(Path(__file__).parent, CASES, figures, draw)

if __name__ == "__main__":
    sys.exit(EXPERIMENT.main(sys.argv[1:]))
