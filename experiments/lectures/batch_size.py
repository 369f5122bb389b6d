"""Batch size: larger batches save steps up to the critical batch size, and beyond it only cost epochs.

A batch of B samples needs about S_min (1 + B_crit / B) steps to the target (McCandlish et al., arXiv:1812.06162). Each
batch size has the best of four learning rates, since the best one grows with the batch (Shallue et al., JMLR 2019).
Some rates are too high for small batches, so these runs miss the target. One worker trains a perceptron on digits.
"""

import math
from collections.abc import Sequence
from functools import partial
from statistics import fmean

import numpy as np
import plotly.graph_objects as go

from experiments.lectures.lecture import Lecture, Row, by, format_factor, format_time, name_clock, where
from harness.compare.grouping.statistics import CONFIDENCE, student
from harness.compare.plots.lines import Line, lines
from harness.compare.plots.panels import side_by_side
from harness.compare.plots.style import BLUE, GREY, ORANGE, PlotAxis
from harness.tuning.critical_batch import FEWEST_BATCHES, CriticalBatch, fitted

SIZE = "algorithm.batch_size"
RATE = "algorithm.learning_rate"
STEPS = "stat/steps_to_target"
EPOCHS = "stat/epochs_to_target"
TIME = "target/time_s"


def _collect_tuned(rows: Sequence[Row], key: str) -> dict[int, list[float]]:
    """Return a key of each run by batch size, at the learning rate that takes the fewest epochs to the target."""
    by_size = {}
    for size in sorted({row[SIZE] for row in rows}):
        runs = where(rows, SIZE, size)
        if epochs := by(runs, RATE, EPOCHS):  # some learning rate reached the target
            best_rate = min(epochs, key=epochs.__getitem__)
            by_size[size] = [row[key] for row in where(runs, RATE, best_rate)]
    return by_size


def _average_tuned(rows: Sequence[Row], key: str) -> dict[int, float]:
    return {size: fmean(values) for size, values in _collect_tuned(rows, key).items()}


def _fit_critical_batch(rows: Sequence[Row]) -> CriticalBatch | None:
    return fitted(_collect_tuned(rows, STEPS), partial(student, CONFIDENCE))


def _is_known(fit: CriticalBatch) -> bool:
    """Return whether the formula fits, and the runs bound the critical batch size on both sides."""
    return fit.holds and fit.low > 0 and fit.high < math.inf


def best(rows: Sequence[Row]) -> tuple[dict[int, float], dict[int, float]]:
    """Return epochs and seconds to the target by batch size, each at its best learning rate."""
    return _average_tuned(rows, EPOCHS), _average_tuned(rows, TIME)


def draw(rows: Sequence[Row]) -> go.Figure:
    """Return the steps to the target with their fit, the epochs and the time, each over the batch size."""
    steps = _average_tuned(rows, STEPS)
    epochs, times_s = best(rows)
    drawn = [Line(list(steps), list(steps.values()), "runs, mean over seeds", BLUE, "", "filled")]
    if (fit := _fit_critical_batch(rows)) and _is_known(fit):
        sizes = np.geomspace(min(*steps, fit.batch), max(*steps, fit.batch), 40)
        drawn.append(Line(sizes, [fit.steps(size) for size in sizes], "fit", GREY, "dot"))
        drawn.append(Line([fit.batch], [fit.steps(fit.batch)], "critical batch size", ORANGE, "", "ring"))
    x = PlotAxis("samples in a batch", log=True, ticks=list(steps))

    def draw_panel(values: dict[int, float], unit: str, title: str) -> go.Figure:
        line = Line(list(values), list(values.values()), marks="filled")
        return lines([line], x, PlotAxis(f"{unit} to the target", log=True), title)

    return side_by_side(
        lines(drawn, x, PlotAxis("steps to the target", log=True), "Steps"),
        draw_panel(epochs, "epochs", "Epochs"),
        draw_panel(times_s, f"{name_clock(rows)} seconds", "Time"),
    )


def lesson(rows: Sequence[Row]) -> str:
    """Return the critical batch size, and the batch sizes that need the fewest epochs and the least time."""
    epochs, times_s = best(rows)
    if not epochs:
        return "No run reached its target: raise budget.steps."
    few = min(epochs, key=epochs.__getitem__)
    fast = min(times_s, key=times_s.__getitem__)
    critical = _describe_critical_batch(_fit_critical_batch(rows))
    words = f"{critical}\nBatches of {few} need the fewest epochs ({epochs[few]:.2g})"
    least = format_time(times_s[fast], rows)
    if few == fast:
        return f"{words}, and the least time ({least})."
    return (
        f"{words}; batches of {fast} need {epochs[fast]:.2g} epochs and the least time ({least}): "
        f"they are {format_factor(times_s[few] / times_s[fast])} as fast."
    )


def _describe_critical_batch(fit: CriticalBatch | None) -> str:
    if fit is None:
        return f"A critical batch size needs {FEWEST_BATCHES} batch sizes that reach the target."
    if not fit.holds:
        return f"The steps are up to {fit.error:.0%} off the formula, so they give no critical batch size."
    if not _is_known(fit):
        return f"These runs do not bound the critical batch size: add seeds, or widen {SIZE}."
    return (
        f"The critical batch size is {fit.batch:.0f} (95% interval: {fit.low:.0f} to {fit.high:.0f}).\n"
        f"It needs {fit.steps(fit.batch):.0f} steps, and by the fit no batch needs fewer than {fit.least_steps:.0f}."
    )


LECTURE = Lecture(
    machine=("hardware=cpu", "hardware.num_workers=1"),
    sweep=(
        "algorithm=sgd",
        "problem=digits_mlp",
        f"{SIZE}=2,8,32,128,512",
        f"{RATE}=0.125,0.35,0.7,1.0",
        "budget.steps=600",
        "budget.until_target=true",
        "budget.observations=4",
        "seed=0,1",
    ),
    draw=draw,
    lesson=lesson,
)
