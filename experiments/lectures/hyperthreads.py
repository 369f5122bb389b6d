"""Hyperthreads: two workers on one core share its execution units and its cache; on two cores they share neither.

Hogwild!'s workers write to the same cache lines, which travel between cores, but not between the hyperthreads.
With replicas of the model no line travels, and only the execution units matter.
"""

from collections.abc import Sequence

import plotly.graph_objects as go

from experiments.lectures.lecture import Lecture, Row, by, clock, where
from harness.compare.plots.bars import bars
from harness.compare.plots.style import BLUE, ORANGE, Axis

PLACES = {"fill": "own cores", "spread": "own cores", "siblings": "hyperthreads"}
MODELS = {"shared": "one model", "replica_per_worker": "a model each"}


def pace(rows: Sequence[Row]) -> dict[str, dict[str, float]]:
    """Return the throughput by how the model is shared, and by where the workers run."""
    key = next(name for name in ("hardware.memory.pin_policy", "hardware.pin_policy") if name in rows[0])
    models = by(rows, "algorithm.sharing", "run/num_workers")
    found = {sharing: by(where(rows, "algorithm.sharing", sharing), key, "perf/samples_per_s") for sharing in models}
    return {
        MODELS.get(sharing, sharing): {PLACES[policy]: rate for policy, rate in each.items()}
        for sharing, each in found.items()
    }


def draw(rows: Sequence[Row]) -> go.Figure:
    """Return a bar for the throughput of each combination."""
    found = {f"{model}, {place}": [rate / 1e6] for model, each in pace(rows).items() for place, rate in each.items()}
    colours = [ORANGE if name.endswith("hyperthreads") else BLUE for name in found]
    return bars(found, Axis(f"million samples a {clock(rows)}second"), f"{rows[0]['run/num_workers']} workers", colours)


def lesson(rows: Sequence[Row]) -> str:
    """Return how cores compare with hyperthreads, for a shared model and for replicas."""
    sentences = []
    for model, each in pace(rows).items():
        fast, slow = max(each, key=each.__getitem__), min(each, key=each.__getitem__)
        if fast != slow:
            sentences.append(
                f"With {model}, workers on {fast} are {each[fast] / each[slow]:.2g} times as fast as on {slow}."
            )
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
