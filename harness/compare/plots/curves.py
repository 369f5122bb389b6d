"""Learning curves with a band over seeds: the target's metric over epochs, run time and updates, and other metrics."""

import math
from collections.abc import Sequence
from dataclasses import replace
from statistics import median_low
from typing import NamedTuple

import numpy as np
import plotly.graph_objects as go

from harness.compare.grouping.cells import Cell
from harness.compare.plots.lines import Line, Stroke, lines
from harness.compare.plots.looks import clock, legend_group, legend_keys, looks
from harness.compare.plots.selection import Selection
from harness.compare.plots.style import GREY, INK, Axis, unit
from harness.compare.ranking.rows import Table
from harness.compare.reading.runs import Run, with_readable_rows
from harness.target import LOSS, Target

POINTS = 250  # the most points of a curve, which is enough for a column of a paper
MOST = 12  # the most curves of a figure; the legend of more would fill it
SHOWN = 6  # the most curves that get a band; more bands would hide each other
WIDE = 8  # the time axis is logarithmic if it is this many times as long as the time of the fastest curve
BEYOND = 1.5  # an axis ends this factor after the last curve has reached the target, and above the initial loss
MARGIN = 1.1  # the room at the ends of a logarithmic axis of time, as a factor
DEEPER = 3  # a logarithmic axis ends this factor below the target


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
    return _figure(table, "time/run_s", Axis(f"run time ({clock(found, name)})"), "run time", size)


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
    names = ("progress/update" if cell.first_run.is_script else "progress/epoch", over, key)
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
    budget = run.config.get("budget", {})
    return bool(budget.get("until_target") and run.summary.get("target/reached") and not run.is_retargeted)


def _with_band(x: np.ndarray, y: np.ndarray) -> Curve:
    """Return the mean of curves of shape (runs, points), and their range at each x that all of them cover."""
    mean_x = x.mean(axis=0)
    mean_y = y.mean(axis=0)
    grid = np.unique(np.clip(mean_x, x[:, 0].max(), x[:, -1].min()))
    values = np.stack([np.interp(grid, *each) for each in (*zip(x, y, strict=True), (mean_x, mean_y))])
    return Curve(mean_x, mean_y, (grid, values.min(axis=0)), (grid, values.max(axis=0)))


def _columns(run: Run, names: Sequence[str]) -> list[tuple[float | None, ...]]:
    return [tuple(row.get(name) for name in names) for row in run.evaluations]


def _figure(table: Table, over: str, x: Axis, words: str, size: float = 1, key: str = "") -> go.Figure | None:
    """Plot a metric (by default the target's) against the column `over`, in the unit `words` of size `size`."""
    chosen = Selection(table)
    target = table.target
    title = f"{key or ('Loss' if target.metric == LOSS else target.metric)} over {words}"
    key = key or target.metric
    curves = {id(look): curve(look.cell, over, key) for look in chosen.limit(MOST, "curves").kept}
    found = chosen.keep(lambda look: curves[id(look)], f"a run has fewer than two finite values of {key}").kept
    found.sort(key=lambda look: (look.cell.kind, look.line.rank))
    if not found:
        return None
    drawn = []
    for look in found:
        if each := curves[id(look)]:
            group = legend_group(look, found, by_workers=True)
            line = Line(each.x / size, each.y, look.name, look.shade, width=1.5, group=group, sparse=True, **look.style)
            if len(found) <= SHOWN and len(look.cell.runs) > 1:
                low_x, low = each.low
                high_x, high = each.high
                line = replace(line, low=low, high=high, band_x=(low_x / size, high_x / size))
            drawn.append(line)
    baselines = _baselines(table, over, key, size)
    drawn += baselines
    level = target.level if key == target.metric else None
    x = _across(x, drawn, target if level is not None else None, may_be_log=over == "time/run_s")
    falls = key == LOSS or (key == target.metric and not target.rises)
    y = Axis("training loss" if key == LOSS else key, log=falls and min(min(line.y) for line in drawn) > 0)
    if y.log:
        y = replace(y, limits=_loss_limits(drawn, x, level))
    if level is not None:
        places = [value for line in drawn for value in line.x if value > 0 or not x.log]
        ends = [x.limits[1] or max(places), 1.01 * (x.limits[0] or min(places))]  # curves leave room on the left
        drawn.append(Line(ends, [level] * 2, "target", GREY, "dot", width=1, is_guide=True))
    keys = legend_keys(found, by_workers=True)
    if len(baselines) > 1:
        keys.append(Line((), (), "baseline", INK, width=1.5, group="baseline"))
    return chosen.noted(lines(drawn, x, y, title, keys=keys))


def _baselines(table: Table, over: str, key: str, size: float) -> list[Line]:
    """Return the curve of each clock's sequential baseline, unless its history is gone or damaged."""
    drawn = []
    for cell in (each.cell for each in table.baselines):
        if not with_readable_rows(cell.runs)[1] and (found := curve(cell, over, key)):
            stroke: Stroke = "solid" if cell.kind == "real" else "dash"
            name = f"baseline, {cell.kind}" if len(table.baselines) > 1 else "baseline"
            drawn.append(Line(found.x / size, found.y, name, INK, stroke, width=1.5, group="baseline"))
    return drawn


def _across(x: Axis, drawn: Sequence[Line], target: Target | None, may_be_log: bool) -> Axis:
    """Return the x axis of curves. It ends soon after the last one has reached the target, however long losers ran.

    It is at least as long as the median curve, and has the first evaluation of each.
    """
    arrivals = [_arrival(line, target) if target else None for line in drawn]
    lengths = [arrival or line.x[-1] for arrival, line in zip(arrivals, drawn, strict=True)]
    end = BEYOND * max(median_low(lengths), *filter(None, arrivals), *(line.x[1] for line in drawn))
    longest = max(line.x[-1] for line in drawn)
    is_log = may_be_log and min(end, longest) > WIDE * min(lengths) > 0
    if is_log:
        begin = max(min(lengths) / WIDE, min(value for line in drawn for value in line.x if value > 0))
        return replace(x, log=True, limits=(begin / MARGIN, min(end, MARGIN * longest)))
    return replace(x, limits=(0, end)) if end < longest else x


def _arrival(line: Line, target: Target) -> float | None:
    """Return the x of a curve's first point that meets the target; None if there is none."""
    return next((x for x, y in zip(line.x, line.y, strict=True) if target.gap({target.metric: y}) <= 0), None)


def _loss_limits(drawn: Sequence[Line], x: Axis, level: float | None) -> tuple[float, float]:
    """Return the limits of a logarithmic axis of losses, without a loss that explodes or falls far below the target."""
    end = x.limits[1] or math.inf
    values = [y for line in drawn for place, y in zip(line.x, line.y, strict=True) if place <= end]
    low = min(values)
    high = min(max(values), BEYOND * max(line.y[0] for line in drawn))
    if level is not None and level > 0:
        low = min(max(low, level / DEEPER), level)
        high = max(high, level)
    margin = max(high / low, 1.01) ** 0.05
    return low / margin, high * margin
