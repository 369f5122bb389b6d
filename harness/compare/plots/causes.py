"""Plots that explain a cell's time: the workers' activities, the bytes sent, and the staleness of gradients."""

from itertools import zip_longest
from typing import Literal

import numpy as np
import plotly.graph_objects as go

from harness.compare.grouping.cells import Cell
from harness.compare.grouping.quantities import SHARES
from harness.compare.plots import captions
from harness.compare.plots.bars import bars, stacked
from harness.compare.plots.lines import Line, Numbers, lines
from harness.compare.plots.looks import COMMUNICATING, COMPUTING, LOADING, OTHER, WAITING, Look, clock
from harness.compare.plots.selection import Selection
from harness.compare.plots.style import BYTES, PlotAxis, seconds, unit
from harness.compare.ranking.rows import RankingTable

MOST = 16  # the most bars of a figure; more are unreadable
POINTS = 250  # the most points of a distribution's curve
STALENESS = "async/staleness_hist"
SHOWN = 16  # the most distributions of a figure
_ACTIVITY_NAMES = "computing", "communicating", "waiting for others", "other", "waiting for data"
DOING = dict(zip(SHARES, _ACTIVITY_NAMES, strict=True))  # the legend's name for each share of the time
COLOURS = COMPUTING, COMMUNICATING, WAITING, OTHER, LOADING


def time_shares(table: RankingTable) -> go.Figure | None:
    """Plot the percentage of an epoch that workers spend on each activity."""
    selection = Selection(table).keep(lambda look: look.line.shares, "no times were recorded").limit(MOST, "bars")
    if not selection.kept:
        return None
    percentages = {}
    labels = {}
    for look in selection.kept:
        percentages[look.name] = {DOING[activity]: 100 * share for activity, share in look.line.shares.items()}
        labels[look.name] = _format_epoch_time(look, table.period)
    period = "a step" if table.period == "step" else "an epoch"
    x = PlotAxis(f"% of the time of {period}", limits=(0, 100))
    meaning = f"how the workers spend {period}{' and how long it takes' if any(labels.values()) else ''}"
    caption = captions.write_caption("bar", meaning, [look.cell for look in selection.kept])
    figure = stacked(percentages, x, "Where the time goes", COLOURS, labels)
    return selection.noted(captions.add_caption(figure, caption))


def bytes_per_update(table: RankingTable) -> go.Figure | None:
    """Plot the bytes that all workers send per update of the model."""
    key = "comm/bytes_per_update"
    selection = Selection(table).keep(lambda look: look.cell.values(key), "nothing was sent").limit(MOST, "bars")
    if not selection.kept:
        return None
    bytes_by_name = {look.name: look.cell.values(key) for look in selection.kept}
    all_bytes: list[float] = []
    for sent_bytes in bytes_by_name.values():
        all_bytes.extend(sent_bytes)
    unit_name, size = unit(all_bytes, BYTES)
    scaled = {}
    for name, sent_bytes in bytes_by_name.items():
        scaled[name] = [value / size for value in sent_bytes]
    x = PlotAxis(f"{unit_name} that all workers send")
    colours = [look.shade for look in selection.kept]
    dots = ", and each dot those of one run" if any(len(values) > 1 for values in scaled.values()) else ""
    caption = f"Each bar shows the mean bytes that all workers send for an update{dots}."
    return selection.noted(captions.add_caption(bars(scaled, x, "Bytes of an update", colours), caption))


def staleness(table: RankingTable) -> go.Figure | None:
    """Plot staleness: the number of updates between reading the weights and applying their gradient."""
    selection = _select_stale_cells(table)
    if not selection.kept:
        return None
    drawn = []
    for look in selection.kept:
        ages, fractions = _read_staleness(look.cell)
        drawn.append(_draw_distribution(look, ages, fractions, steps="middle"))
    x = PlotAxis("updates in between")
    y = PlotAxis("fraction of all updates")
    figure = lines(drawn, x, y, "Staleness of gradients")
    caption = "Each curve shows how many updates lie between reading the weights and applying their gradient."
    return selection.noted(captions.add_caption(figure, caption))


def cumulative_staleness(table: RankingTable) -> go.Figure | None:
    """Plot the cumulative distribution of the updates' staleness."""
    selection = _select_stale_cells(table)
    if not selection.kept:
        return None
    drawn = []
    for look in selection.kept:
        ages, fractions = _read_staleness(look.cell)
        drawn.append(_draw_distribution(look, ages, np.cumsum(fractions), steps="after"))
    x = PlotAxis("updates in between, at most")
    y = PlotAxis("fraction of all updates", limits=(0, 1))
    figure = lines(drawn, x, y, "Staleness of gradients, cumulative")
    caption = "Each curve shows the fraction of updates with at most a given staleness, over all its runs."
    return selection.noted(captions.add_caption(figure, caption))


def update_times(table: RankingTable) -> go.Figure | None:
    """Plot the cumulative distribution of the time per update, from means between two evaluation points."""
    selection = Selection(table)
    times_by_look = {}
    medians_s = []
    for look in selection.kept:
        times_s = sorted(_read_update_times(look.cell))
        times_by_look[id(look)] = times_s
        if times_s:
            medians_s.append(times_s[len(times_s) // 2])
    selection.keep(lambda look: len(times_by_look[id(look)]) > 1, "fewer than two times were recorded")
    selection.limit(SHOWN, "lines")
    if not selection.kept:
        return None
    name, size = unit(medians_s)
    drawn = []
    for look in selection.kept:
        times_s = times_by_look[id(look)]
        fractions = np.linspace(0, 1, min(POINTS, len(times_s)))
        drawn.append(_draw_distribution(look, np.quantile(times_s, fractions) / size, fractions, steps="after"))
    x = PlotAxis(f"time of an update ({clock(selection.kept, name)})", log=True)
    y = PlotAxis("fraction of all updates", limits=(0, 1))
    caption = "Each curve shows the distribution of an update's mean time between two evaluations, over all its runs."
    return selection.noted(captions.add_caption(lines(drawn, x, y, "How much updates vary"), caption))


def _format_epoch_time(look: Look, period: str) -> str:
    """Return the time of an epoch, or of a script's step, such as "8.1 virtual ms"."""
    epoch = look.line.quantity(f"time_per_{period}")
    if not epoch:
        return ""
    number, name = seconds(float(f"{epoch.value:.2g}")).split()
    return f"{number} {clock([look], name)}"


def _read_update_times(cell: Cell) -> list[float]:
    """Return the mean seconds of an update between each two evaluation points of a cell's runs."""
    times_s = []
    for run in cell.runs:
        for row in run.rows:
            updates_per_s = row.get("perf/updates_per_s")
            if updates_per_s:
                times_s.append(1 / updates_per_s)
    return times_s


def _select_stale_cells(table: RankingTable) -> Selection:
    selection = Selection(table).keep(lambda look: any(look.cell.values(STALENESS)), "no staleness was recorded")
    return selection.keep(lambda look: look.cell.num_workers > 1, "one worker has no staleness").limit(SHOWN, "lines")


def _read_staleness(cell: Cell) -> tuple[np.ndarray, np.ndarray]:
    """Return a cell's staleness values with their fractions of all updates, up to the 99.9th percentile."""
    histograms = [run.summary[STALENESS] for run in cell.runs if run.summary.get(STALENESS)]
    total = np.array([sum(counts) for counts in zip_longest(*histograms, fillvalue=0)], float)
    fractions = total / total.sum()
    end = int(np.searchsorted(np.cumsum(fractions), 0.999)) + 1
    return np.arange(end), fractions[:end]


def _draw_distribution(look: Look, x: Numbers, y: Numbers, steps: Literal["after", "middle"]) -> Line:
    return Line(x, y, look.name, look.shade, steps=steps, sparse=True, **look.style)
