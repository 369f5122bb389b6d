"""Learning curves with a band over seeds: the target's metric over epochs, run time and updates, and other metrics."""

from collections.abc import Sequence
from dataclasses import replace
from typing import NamedTuple

import numpy as np
import plotly.graph_objects as go

from harness.compare.cells import Cell
from harness.compare.plots.lines import Line, lines
from harness.compare.plots.looks import clock, looks
from harness.compare.plots.selection import Selection
from harness.compare.plots.style import GREY, Axis, unit
from harness.compare.ranking import Table
from harness.compare.runs import Run
from harness.target import LOSS

POINTS = 250  # the most points of a curve, which is enough for a column of a paper
SHOWN = 6  # the number of table rows that are visible at first; a click on a name shows another one
WIDE = 8  # the time axis is logarithmic if the longest run exceeds the shortest by this ratio


class Curve(NamedTuple):
    """The mean curve of a cell's runs at common epochs, and the edges of a band that contains all runs."""

    x: np.ndarray
    y: np.ndarray
    low: tuple[np.ndarray, np.ndarray]
    high: tuple[np.ndarray, np.ndarray]


def loss_over_epochs(table: Table) -> go.Figure | None:
    """Plot the target's metric of each cell against epochs."""
    return _figure(table, "progress/epoch", Axis("epochs"), "epochs")


def loss_over_updates(table: Table) -> go.Figure | None:
    """Plot the target's metric of each cell against the number of updates."""
    return _figure(table, "progress/update", Axis("updates of the model"), "updates")


def loss_over_time(table: Table) -> go.Figure | None:
    """Plot the target's metric of each cell against run time, on the cell's own clock."""
    found = looks(table)
    ends = [run.rows[-1]["time/run_s"] for look in found for run in look.cell.runs if run.rows]
    name, size = unit(ends)
    axis = Axis(f"run time ({clock(found, name)})", log=bool(ends) and max(ends) > WIDE * min(ends))
    return _figure(table, "time/run_s", axis, "run time", size)


def metric_over_epochs(table: Table, key: str) -> go.Figure | None:
    """Plot any column of `history.jsonl` against epochs; None if no cell has the column."""
    if table.period == "step":
        return _figure(table, "progress/update", Axis("steps"), "steps", key=key)
    return _figure(table, "progress/epoch", Axis("epochs"), "epochs", key=key)


def curve(cell: Cell, over: str, key: str = LOSS) -> Curve | None:
    """Average a cell's runs up to the end of the shortest one; None if a run has fewer than two values.

    Runs are compared after the same number of epochs, so that a slow seed moves the mean to the right without bending
    it. Runs that all ended at their target are compared after the same fraction of their epochs, so that the mean gets
    there too. Between evaluation points, values are interpolated linearly.

    Args:
        over, key: the columns of `history.jsonl` for the x axis and the y axis.
    """
    names = ("progress/update" if cell.runs[0].is_script else "progress/epoch", over, key)
    runs = [np.array([row for row in _columns(run, names) if None not in row], float) for run in cell.runs]
    if min(map(len, runs)) < 2:
        return None
    if all(map(_ended_at_target, cell.runs)):
        runs = [run / [run[-1, 0] or 1, 1, 1] for run in runs]
    epochs = min(runs, key=lambda run: run[-1, 0])[:, 0]
    epochs = epochs[epochs >= max(run[0, 0] for run in runs)]  # a script may log its first value late
    if len(epochs) < 2:
        return None
    epochs = epochs[np.linspace(0, len(epochs) - 1, min(POINTS, len(epochs))).round().astype(int)]
    x, y = (np.stack([np.interp(epochs, run[:, 0], run[:, column]) for run in runs]) for column in (1, 2))
    return _with_band(np.maximum.accumulate(x, axis=1), y)  # rows of asynchronous runs may be out of order


def _ended_at_target(run: Run) -> bool:
    budget = run.manifest["config"].get("budget", {})
    return bool(budget.get("until_target") and run.summary.get("target/reached") and not run.is_retargeted)


def _with_band(x: np.ndarray, y: np.ndarray) -> Curve:
    """Return the mean of curves of shape (runs, points), and their range at each x that all of them cover."""
    mean_x, mean_y = x.mean(axis=0), y.mean(axis=0)
    grid = np.unique(np.clip(mean_x, x[:, 0].max(), x[:, -1].min()))
    values = np.stack([np.interp(grid, *each) for each in (*zip(x, y, strict=True), (mean_x, mean_y))])
    return Curve(mean_x, mean_y, (grid, values.min(axis=0)), (grid, values.max(axis=0)))


def _columns(run: Run, names: Sequence[str]) -> list[tuple[float | None, ...]]:
    return [tuple(row.get(name) for name in names) for row in run.evaluations]


def _figure(table: Table, over: str, x: Axis, words: str, size: float = 1, key: str = "") -> go.Figure | None:
    """Plot a metric (by default the target's) against the column `over`, in the unit `words` of size `size`."""
    chosen, target = Selection(table), table.target
    title = f"{key or ('Loss' if target.metric == LOSS else target.metric)} over {words}"
    key = key or target.metric
    curves = {id(look): curve(look.cell, over, key) for look in chosen.kept}
    found = chosen.keep(lambda look: curves[id(look)], f"a run has fewer than two finite values of {key}").kept
    first = {id(look) for look in chosen.limit(SHOWN, "lines").kept}
    drawn = []
    for look in sorted(found, key=lambda look: id(look) not in first):
        if each := curves[id(look)]:
            shown = id(look) in first
            line = Line(each.x / size, each.y, look.name, look.shade, look.stroke, shown=shown)
            if shown and len(look.cell.runs) > 1:
                (low_x, low), (high_x, high) = each.low, each.high
                line = replace(line, low=low, high=high, band_x=(low_x / size, high_x / size))
            drawn.append(line)
    if not drawn:
        return None
    if key == target.metric and target.level is not None:
        visible = [value for line in drawn if line.shown for value in line.x if value > 0 or not x.log]
        ends = [min(visible, default=0), max(visible, default=0)]
        drawn.insert(len(first), Line(ends, [target.level] * 2, "target", GREY, "dot", width=1))
    falls = key == LOSS or (key == target.metric and not target.rises)
    y = Axis("training loss" if key == LOSS else key, log=falls and min(min(line.y) for line in drawn) > 0)
    return chosen.noted(lines(drawn, x, y, title))
