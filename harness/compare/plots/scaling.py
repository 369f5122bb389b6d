"""Speedups and efficiency over the number of workers, with the laws that fit the throughput."""

from collections.abc import Callable, Sequence
from dataclasses import replace

import numpy as np
import plotly.graph_objects as go

from harness.compare.plots import captions, facets
from harness.compare.plots.lines import Line, Stroke, draw_ideal, lines
from harness.compare.plots.looks import Look, series, workers_axis
from harness.compare.plots.selection import Selection
from harness.compare.plots.style import INK, PlotAxis
from harness.compare.ranking.laws import Law, amdahl, universal
from harness.compare.ranking.lines import SPEEDUPS
from harness.compare.ranking.rows import RankingTable

MOST = 12  # the most series of one clock in a figure; `varied.py` shows more by using several panels
FITS = 1.5  # a law is drawn only if it is within this factor of all speedups; Amdahl's law cannot fit falling ones
LAWS: tuple[tuple[Callable[..., Law | None], str, Stroke], ...] = (
    (amdahl, "Amdahl's law", "dot"),
    (universal, "universal scalability law", "dashdot"),
)


def throughput_speedup(table: RankingTable) -> go.Figure | None:
    """Plot the throughput speedup over the sequential baseline against the number of workers."""
    return _plot_speedups(table, "throughput", "Speedup in throughput", captions.THROUGHPUT)


def time_speedup(table: RankingTable) -> go.Figure | None:
    """Plot the speedup in time to the target against the number of workers."""
    return _plot_speedups(table, "time_to_target", "Speedup to the target", captions.SPEEDUP.format(goal="the target"))


def parallel_efficiency(table: RankingTable) -> go.Figure | None:
    """Plot the throughput speedup per worker against the number of workers."""
    selection = Selection(table).with_speedup("throughput")
    groups = _group_series(selection)
    if not groups:
        return None
    drawn = [_draw_series(group, "throughput", per_worker=True) for group in groups]
    x = workers_axis(selection.kept)
    ends = [min(x.ticks), max(x.ticks)]
    y = facets.share_axis(PlotAxis("parallel efficiency", limits=(0, None)), drawn)
    ideal = draw_ideal(ends, [1, 1])
    cells = [look.cell for look in selection.kept]
    figure = lines([ideal, *drawn], x, y, "Efficiency of each worker", remarks=captions.explain_spread(drawn, cells))
    caption = captions.write_caption("point", "the speedup in throughput divided by the ideal one", cells)
    return selection.noted(captions.add_caption(figure, caption))


def _plot_speedups(table: RankingTable, name: str, title: str, meaning: str) -> go.Figure | None:
    """Plot the speedup `name` of `SPEEDUPS`, which `meaning` defines for the caption; None if workers do not vary."""
    selection = Selection(table).with_speedup(name)
    groups = _group_series(selection)
    if not groups:
        return None
    # A real series and its simulated twin share a tint. Only the one that comes first, the real one, gets laws.
    first_group_by_tint = {group[0].tint: group for group in reversed(groups)}
    fits = []
    if name == "throughput":  # the laws would take a falling statistical efficiency for serial work
        for group in first_group_by_tint.values():
            fits += _fit_laws(group)
    x = workers_axis(selection.kept, beyond=bool(fits))
    ends = [min(x.ticks), max(x.ticks)]
    # All fits of a law share the legend entry of the first one drawn. So draw a one-point line in neutral black first.
    legend_keys = {fit.name: replace(fit, x=fit.x[:1], y=fit.y[:1], colour=INK) for fit in fits}
    ideal = [end / _count_baseline_workers(groups[0][0]) for end in ends]
    cells = [look.cell for look in selection.kept]
    drawn = [draw_ideal(ends, ideal), Line(ends, [1, 1], captions.name_baseline(cells), INK, width=1)]
    drawn += [_draw_series(group, name) for group in groups]
    axis_title = "speedup" if selection.kept[0].is_beside_real else "speedup (simulated)"
    y = facets.share_axis(PlotAxis(axis_title, log=True, suffix="x"), [*drawn, *fits])
    figure = lines([*drawn, *legend_keys.values(), *fits], x, y, title, remarks=captions.explain_spread(drawn, cells))
    return selection.noted(captions.add_caption(figure, captions.write_caption("point", meaning, cells)))


def _count_baseline_workers(look: Look) -> int:
    """Return the number of workers of a cell's baseline: one, or the fewest that a script ran with."""
    return look.cell.first_run.summary.get("speedup/baseline_num_workers", 1)


def _group_series(selection: Selection) -> list[list[Look]]:
    """Group the cells that differ only in their number of workers; empty if no group would have several cells."""
    shown_names = list(dict.fromkeys(look.pair for look in selection.kept))[:MOST]  # twins share the name `pair`
    groups = series(selection.keep(lambda look: look.pair in shown_names, f"only {MOST} lines fit").kept)
    return groups if max(map(len, groups), default=0) > 1 else []


def _draw_series(group: Sequence[Look], name: str, per_worker: bool = False) -> Line:
    """Return the line of a series' mean speedups, with a band from its worst runs to its best ones."""
    first = group[0]
    workers = [look.cell.num_workers for look in group]
    points = []
    for look in group:
        mean = look.line.speedups[name].value
        run_speedups = look.cell.values(SPEEDUPS[name])
        points.append((min(mean, *run_speedups), mean, max(mean, *run_speedups)))
    divisor = np.divide(workers, _count_baseline_workers(first)) if per_worker else 1
    low, means, high = np.transpose(points) / divisor
    return Line(workers, means, first.series, first.tint, low=low, high=high, **first.style)


def _fit_laws(group: Sequence[Look]) -> list[Line]:
    """Return the laws that fit the throughput of a series, up to twice as many workers as were measured."""
    first = group[0]
    workers = [look.cell.num_workers for look in group]
    speedups = [look.line.speedups["throughput"].value for look in group]
    counts = np.geomspace(min(workers), 2 * max(workers), 40)
    drawn = []
    for fit, title, stroke in LAWS:
        law = fit(workers, speedups)
        if law is None or not law.is_close(workers, speedups, FITS):
            continue
        hover = [f"{first.series}: {law.contention:.2g} one at a time, {law.crosstalk:.2g} crosstalk"] * len(counts)
        curve = [law.speedup(count) for count in counts]
        drawn.append(Line(counts, curve, title, first.tint, stroke, width=1, hover=hover, group=title))
    return drawn
