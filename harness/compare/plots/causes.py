"""Plots that explain a cell's time: the workers' activities, the bytes sent, and the staleness of gradients."""

from collections.abc import Iterator
from itertools import zip_longest
from typing import Literal

import numpy as np
import plotly.graph_objects as go

from harness.compare.grouping.cells import Cell
from harness.compare.grouping.quantities import SHARES
from harness.compare.plots.bars import bars, stacked
from harness.compare.plots.lines import Line, Numbers, lines
from harness.compare.plots.looks import COMMUNICATING, COMPUTING, LOADING, OTHER, WAITING, Look, clock
from harness.compare.plots.selection import Selection
from harness.compare.plots.style import BYTES, Axis, seconds, unit
from harness.compare.ranking.rows import Table

MOST = 16  # the most bars of a figure; more are unreadable
POINTS = 250  # the most points of a distribution's curve
STALENESS = "async/staleness_hist"
SHOWN = 8  # the most distributions of a figure
DOING = dict(
    zip(SHARES, ("computing", "communicating", "waiting for others", "other", "waiting for data"), strict=True)
)
COLOURS = COMPUTING, COMMUNICATING, WAITING, OTHER, LOADING


def time_shares(table: Table) -> go.Figure | None:
    """Plot the percentage of an epoch that workers spend on each activity."""
    chosen = Selection(table).keep(lambda look: look.line.shares, "no times were recorded")
    found = chosen.limit(MOST, "bars").kept
    values = {look.name: {DOING[name]: 100 * share for name, share in look.line.shares.items()} for look in found}
    labels = {look.name: _epoch(look) for look in found}
    x = Axis(f"% of the time of {'a step' if table.period == 'step' else 'an epoch'}", limits=(0, 100))
    return chosen.noted(stacked(values, x, "Where the time goes", COLOURS, labels)) if found else None


def bytes_per_update(table: Table) -> go.Figure | None:
    """Plot the bytes that all workers send per update of the model."""
    chosen = Selection(table).keep(lambda look: look.cell.values("comm/bytes_per_update"), "nothing was sent")
    found = chosen.limit(MOST, "bars").kept
    values = {look.name: look.cell.values("comm/bytes_per_update") for look in found}
    name, size = unit([value for own in values.values() for value in own], BYTES)
    scaled = {cell: [value / size for value in own] for cell, own in values.items()}
    x = Axis(f"{name} that all workers send")
    colours = [look.shade for look in found]
    return chosen.noted(bars(scaled, x, "Bytes of an update", colours)) if found else None


def staleness(table: Table) -> go.Figure | None:
    """Plot staleness: the number of updates between reading the weights and applying their gradient."""
    x = Axis("updates in between")
    y = Axis("fraction of all updates")
    chosen = _with_staleness(table)
    drawn = [_distribution(look, *each, steps="middle") for look, each in _staleness(chosen)]
    return chosen.noted(lines(drawn, x, y, "Staleness of gradients")) if drawn else None


def cumulative_staleness(table: Table) -> go.Figure | None:
    """Plot the cumulative distribution of the updates' staleness."""
    x = Axis("updates in between, at most")
    y = Axis("fraction of all updates", limits=(0, 1))
    chosen = _with_staleness(table)
    drawn = [_distribution(look, ages, np.cumsum(each), steps="after") for look, (ages, each) in _staleness(chosen)]
    return chosen.noted(lines(drawn, x, y, "Staleness of gradients, cumulative")) if drawn else None


def update_times(table: Table) -> go.Figure | None:
    """Plot the cumulative distribution of the time per update, from means between two evaluation points."""
    chosen = Selection(table)
    times = {id(look): sorted(_update_s(look.cell)) for look in chosen.kept}
    chosen.keep(lambda look: len(times[id(look)]) > 1, "fewer than two times were recorded")
    name, size = unit([each[len(each) // 2] for each in times.values() if each])
    drawn = []
    for look in chosen.limit(SHOWN, "lines").kept:
        own = times[id(look)]
        fractions = np.linspace(0, 1, min(POINTS, len(own)))
        drawn.append(_distribution(look, np.quantile(own, fractions) / size, fractions, "after"))
    x = Axis(f"time of an update ({clock(chosen.kept, name)})", log=True)
    y = Axis("fraction of all updates", limits=(0, 1))
    return chosen.noted(lines(drawn, x, y, "How much updates vary")) if drawn else None


def _epoch(look: Look) -> str:
    """Return the time of an epoch, such as "8.1 virtual ms"."""
    epoch = look.line.quantity("time_per_epoch") or look.line.quantity("time_per_step")
    number, name = seconds(float(f"{epoch.value:.2g}")).split() if epoch else ("", "")
    return f"{number} {clock([look], name)}" if epoch else ""


def _update_s(cell: Cell) -> list[float]:
    return [1 / each for run in cell.runs for row in run.rows if (each := row.get("perf/updates_per_s"))]


def _with_staleness(table: Table) -> Selection:
    chosen = Selection(table).keep(lambda look: any(look.cell.values(STALENESS)), "no staleness was recorded")
    return chosen.keep(lambda look: look.cell.num_workers > 1, "one worker has no staleness").limit(SHOWN, "lines")


def _staleness(chosen: Selection) -> Iterator[tuple[Look, tuple[np.ndarray, np.ndarray]]]:
    """Yield each cell's staleness values with their fractions of all updates, up to the 99.9th percentile."""
    for look in chosen.kept:
        counts = [run.summary[STALENESS] for run in look.cell.runs if run.summary.get(STALENESS)]
        total = np.array([sum(each) for each in zip_longest(*counts, fillvalue=0)], float)
        fractions = total / total.sum()
        end = int(np.searchsorted(np.cumsum(fractions), 0.999)) + 1
        yield look, (np.arange(end), fractions[:end])


def _distribution(look: Look, x: Numbers, y: Numbers, steps: Literal["after", "middle"]) -> Line:
    return Line(x, y, look.name, look.shade, steps=steps, sparse=True, **look.style)
