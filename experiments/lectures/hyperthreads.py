"""Hyperthreads: two workers on one core share its execution units and its cache; on two cores they share neither.

Two workers train a logistic regression with Hogwild! (Niu et al., NIPS 2011). With one model, they write to the same
cache lines, which travel between cores, but not between the hyperthreads of a core. With replicas of the model no line
travels, and only the execution units matter.
"""

from collections.abc import Sequence

import plotly.graph_objects as go

from experiments.lectures.lecture import WORKERS, Lecture, Row, by, format_factor, format_throughput, name_clock, where
from harness.compare.plots.bars import bars
from harness.compare.plots.style import BLUE, ORANGE, PlotAxis

PLACES = {"fill": "separate cores", "spread": "separate cores", "siblings": "hyperthreads"}
MODELS = {"shared": "one model", "replica_per_worker": "replicas"}
REASONS = {  # by the model and the faster placement
    ("one model", "hyperthreads"): "The model's cache lines travel between cores, but not between hyperthreads.",
    ("replicas", "separate cores"): "Replicas share no cache lines, but hyperthreads share the execution units.",
}
TIE = 1.05  # throughputs that differ by a smaller factor count as equal


def pace(rows: Sequence[Row]) -> dict[str, dict[str, float]]:
    """Return the throughput by how the model is shared, and by where the workers run."""
    # Simulated and real hardware have this setting under different names.
    key = next(name for name in ("hardware.memory.pin_policy", "hardware.pin_policy") if name in rows[0])
    throughputs = {}
    for sharing in by(rows, "algorithm.sharing", "run/num_workers"):  # each kind; the means are not used
        rates = by(where(rows, "algorithm.sharing", sharing), key, "perf/samples_per_s")
        throughputs[MODELS.get(sharing, sharing)] = {PLACES[policy]: rate for policy, rate in rates.items()}
    return throughputs


def draw(rows: Sequence[Row]) -> go.Figure:
    """Return a bar for the throughput of each combination."""
    millions = {}
    for model, rates in pace(rows).items():
        for place, rate in rates.items():
            millions[f"{model}, {place}"] = [rate / 1e6]
    colours = [ORANGE if name.endswith("hyperthreads") else BLUE for name in millions]
    x = PlotAxis(f"million samples a {name_clock(rows)} second")
    return bars(millions, x, f"Throughput of {rows[0][WORKERS]} workers", colours)


def lesson(rows: Sequence[Row]) -> str:
    """Return how cores compare with hyperthreads, for a shared model and for replicas."""
    sentences = []
    for model, throughputs in pace(rows).items():
        if len(throughputs) < 2:
            continue
        fast = max(throughputs, key=throughputs.__getitem__)
        slow = min(throughputs, key=throughputs.__getitem__)
        ratio = throughputs[fast] / throughputs[slow]
        if ratio < TIE:
            sentences.append(f"With {model}, workers process as many samples wherever they run.")
            continue
        sentences.append(
            f"With {model}, workers on {fast} process {format_throughput(throughputs[fast], rows)}, "
            f"{format_factor(ratio)} as many as on {slow}."
        )
        if (model, fast) in REASONS:
            sentences.append(REASONS[model, fast])
    return "\n".join(sentences) or "Compare both placements of workers: hardware.pin_policy=fill,siblings."


LECTURE = Lecture(
    machine=("hardware=sim_cpu", "hardware.num_workers=2", "hardware.memory.pin_policy=fill,siblings"),
    sweep=(
        "algorithm=hogwild",
        f"algorithm.sharing={','.join(MODELS)}",
        "problem=logistic_regression",
        "problem.synthetic_samples=20000",
        "budget.epochs=2",
        "budget.observations=1",
        "target.loss=null",
    ),
    draw=draw,
    lesson=lesson,
)
