"""Turns the evaluations of a cell's runs into one curve with a band, and smooths a curve that is noisy."""

from typing import NamedTuple

import numpy as np

from harness.compare.grouping.cells import Cell
from harness.compare.reading.run import ComparedRun
from harness.target import LOSS

POINTS = 250  # the most points of a curve, which is enough for a column of a paper
NOISY = 2.5  # a curve is noisy if its steps up and down sum to this many times its range
FEWEST = 20  # a curve with fewer points is never smoothed
WINDOW = 1 / 8  # the fraction of a curve's points that a running mean spans


class Curve(NamedTuple):
    """The mean curve of a cell's runs at common epochs, and the edges of a band that contains all runs."""

    x: np.ndarray
    y: np.ndarray
    low: tuple[np.ndarray, np.ndarray]  # the x and the y values of the band's lower edge
    high: tuple[np.ndarray, np.ndarray]


def curve(cell: Cell, over: str, key: str = LOSS) -> Curve | None:
    """Average a cell's runs up to the end of the shortest one; None if a run has fewer than two values.

    Runs are compared after the same number of epochs, so that a slow seed moves the mean to the right without bending
    it. Runs that all ended at their target are compared after the same fraction of their epochs, so that the mean gets
    there too. Between evaluation points, values are interpolated linearly.

    Args:
        over, key: the columns of the table of evaluations for the x axis and the y axis.
    """
    progress = "progress/update" if cell.first_run.is_script else "progress/epoch"
    runs = _read_columns(cell, [progress, over, key])  # each of shape (rows, 3): the epochs, x and y
    if min(map(len, runs)) < 2:
        return None
    run_epochs = [run[:, 0] for run in runs]
    if all(map(_has_ended_at_target, cell.runs)):
        run_epochs = [epochs / (epochs[-1] or 1) for epochs in run_epochs]  # fractions of each run's length
    shortest = min(run_epochs, key=lambda epochs: epochs[-1])
    latest_start = max(epochs[0] for epochs in run_epochs)  # a script may log its first value late
    grid = shortest[shortest >= latest_start]  # the epochs at which all runs are compared
    if len(grid) < 2:
        return None
    grid = grid[np.linspace(0, len(grid) - 1, min(POINTS, len(grid))).round().astype(int)]  # thin it out evenly
    x = np.stack([np.interp(grid, epochs, run[:, 1]) for epochs, run in zip(run_epochs, runs, strict=True)])
    y = np.stack([np.interp(grid, epochs, run[:, 2]) for epochs, run in zip(run_epochs, runs, strict=True)])
    return _add_band(np.maximum.accumulate(x, axis=1), y)  # x must not fall, but asynchronous runs may log out of order


def smooth_if_noisy(values: np.ndarray) -> np.ndarray | None:
    """Return the centred running mean of a noisy curve; None for another. The window narrows towards the ends."""
    if len(values) < FEWEST:
        return None
    scaled = np.log(values) if values.min() > 0 else values  # a steep start would hide the noise of the rest
    if np.abs(np.diff(scaled)).sum() <= NOISY * np.ptp(scaled):
        return None
    means = np.empty(len(values))
    for place in range(len(values)):
        half_width = min(round(WINDOW * len(values) / 2), place)
        means[place] = values[place - half_width : place + half_width + 1].mean()
    return means


def _read_columns(cell: Cell, names: list[str]) -> list[np.ndarray]:
    """Return for each run an array (evaluations, names) of these columns, without rows that have a non-finite value."""
    frame = cell.evaluations
    if not all(name in frame and frame[name].dtype.kind in "iufb" for name in names):  # int, unsigned, float or bool
        return [np.empty((0, len(names)))]  # one run without rows, which gives no curve
    values = np.column_stack([frame[name].to_numpy(float) for name in names])
    ends = np.cumsum([len(run.evaluations) for run in cell.runs])
    return [rows[np.isfinite(rows).all(axis=1)] for rows in np.split(values, ends[:-1])]


def _has_ended_at_target(run: ComparedRun) -> bool:
    budget = run.config.get("budget", {})
    return bool(budget.get("until_target") and run.summary.get("target/reached") and not run.is_retargeted)


def _add_band(x: np.ndarray, y: np.ndarray) -> Curve:
    """Return the mean of curves of shape (runs, points), and their range at each x that all of them cover."""
    mean_x = x.mean(axis=0)
    mean_y = y.mean(axis=0)
    grid = np.unique(np.clip(mean_x, x[:, 0].max(), x[:, -1].min()))  # from the latest start to the earliest end
    curves = [*zip(x, y, strict=True), (mean_x, mean_y)]
    values = np.stack([np.interp(grid, curve_x, curve_y) for curve_x, curve_y in curves])
    return Curve(mean_x, mean_y, low=(grid, values.min(axis=0)), high=(grid, values.max(axis=0)))
