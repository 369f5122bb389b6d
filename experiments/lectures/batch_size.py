"""Batch size: large batches are faster to process, and need more epochs.

Each batch size has the better of two learning rates, since the best one grows with the batch (Shallue et al., JMLR
2019, measure where that ends).
"""

from collections.abc import Sequence

import plotly.graph_objects as go

from experiments.lectures.lecture import Lecture, Row, by, clock, where
from harness.compare.plots.lines import Line, lines
from harness.compare.plots.panels import side_by_side
from harness.compare.plots.style import BLUE, ORANGE, Axis

SIZE, RATE = "algorithm.batch_size", "algorithm.learning_rate"


def best(rows: Sequence[Row]) -> tuple[dict[int, float], dict[int, float]]:
    """Return epochs and seconds to the target by batch size, at the learning rate that takes the least time."""
    epochs, times_s = {}, {}
    for size in sorted({row[SIZE] for row in rows}):
        own = where(rows, SIZE, size)
        by_rate = by(own, RATE, "target/time_s")
        if by_rate:  # some learning rate reached the target
            rate = min(by_rate, key=by_rate.__getitem__)
            epochs[size], times_s[size] = by(own, RATE, "stat/epochs_to_target")[rate], by_rate[rate]
    return epochs, times_s


def draw(rows: Sequence[Row]) -> go.Figure:
    """Return epochs and time to the target over the batch size."""
    epochs, times_s = best(rows)
    x = Axis("samples of a batch", log=True, ticks=[*epochs])
    return side_by_side(
        lines(
            [Line([*epochs], [*epochs.values()], colour=ORANGE, marks="filled")],
            x,
            Axis("epochs to the target", log=True),
            "Epochs",
        ),
        lines(
            [Line([*times_s], [*times_s.values()], colour=BLUE, marks="filled")],
            x,
            Axis(f"{clock(rows)}seconds to the target", log=True),
            "Time",
        ),
    )


def lesson(rows: Sequence[Row]) -> str:
    """Return a sentence with the batch sizes that need the fewest epochs and the least time."""
    epochs, times_s = best(rows)
    if not epochs:
        return "No run reached its target: raise budget.epochs."
    few, fast = min(epochs, key=epochs.__getitem__), min(times_s, key=times_s.__getitem__)
    if few == fast:
        return f"Batches of {few} need the fewest epochs ({epochs[few]:.2g}), and the least time."
    return (
        f"Batches of {few} need the fewest epochs ({epochs[few]:.2g}); batches of {fast} need {epochs[fast]:.2g} "
        f"epochs and the least time: they are {times_s[few] / times_s[fast]:.2g} times as fast."
    )


LECTURE = Lecture(
    machine=("hardware=cpu", "hardware.num_workers=1"),
    sweep=(
        "algorithm=sgd",
        "problem=digits_mlp",
        f"{SIZE}=4,16,64,256",
        f"{RATE}=0.2,0.8",
        "budget.epochs=12",
    ),
    draw=draw,
    lesson=lesson,
)
