"""The speedup and the statistical efficiency over the loss reached, which show how much a result depends on its target.

Each run is compared with the baseline that it has in the table, as it is on W&B.
"""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from functools import lru_cache
from typing import NamedTuple

import numpy as np
import plotly.graph_objects as go

from harness.compare.grouping.cells import Cell
from harness.compare.plots import captions, facets
from harness.compare.plots.curves import MOST, MOST_IN_ALL, SHOWN, group_looks, list_methods, split_into_panels
from harness.compare.plots.lines import Line, plan_lines
from harness.compare.plots.looks import Look, foremost
from harness.compare.plots.panels import join_facets
from harness.compare.plots.selection import Selection
from harness.compare.plots.style import GREY, INK, PlotAxis
from harness.compare.ranking.rows import RankingTable
from harness.compare.reading.run import ComparedRun
from harness.errors import UserError
from harness.records.speedup import Speedup
from harness.records.speedup_curves import EFFICIENCY, SPEEDUP, VALUE
from harness.target import LOSS, Target

POINTS = 100  # the most points of a curve; more would only make the report of a large sweep slow to draw
EXTENT = "speedup/baseline_extent"  # a summary has this key unless its baseline is a full one
NAMES = {SPEEDUP: "speedup", EFFICIENCY: "statistical efficiency"}
DEFINITIONS = {SPEEDUP: captions.SPEEDUP, EFFICIENCY: captions.EFFICIENCY}


class _Ratios(NamedTuple):
    """The curves of a cell's runs, at the values of the target's metric that all of them have reached.

    Args:
        values: these values, in the order of training.
        by_key: the speedups and the efficiencies, each of shape (runs, values).
    """

    values: np.ndarray
    by_key: Mapping[str, np.ndarray]


def speedup_over_loss(table: RankingTable) -> go.Figure | None:
    """Plot the speedup of each cell to every value of the target's metric that it and its baseline have reached."""
    return _draw_ratio(table, SPEEDUP)


def statistical_efficiency_over_loss(table: RankingTable) -> go.Figure | None:
    """Plot the statistical efficiency of each cell at every value that it and its baseline have reached."""
    return _draw_ratio(table, EFFICIENCY)


def _draw_ratio(table: RankingTable, key: str) -> go.Figure | None:
    """Plot `SPEEDUP` or `EFFICIENCY` against the value reached; None if no cell has such a curve."""
    selection, panels, ratios = _choose_curves(table)
    if not selection.kept:
        return None
    target = table.target
    methods = list_methods(table, selection.kept)
    drawn: dict[str, tuple[list[Line], list[Line]]] = {}  # the lines and the legend's entries of each panel
    all_lines: list[Line] = []
    for heading, panel in panels.items():
        groups, keys = group_looks(table, panel, methods, is_facet=bool(heading))
        panel_lines = []
        for look, group in groups:
            panel_lines.append(_draw_curve(look, ratios[id(look.cell)], key, group, has_band=len(panel) <= SHOWN))
        drawn[heading] = panel_lines, keys
        all_lines += panel_lines

    values = [value for line in all_lines for value in (line.x[0], line.x[-1])]
    if target.level is not None:
        values.append(target.level)
    metric = "training loss" if target.metric == LOSS else target.metric
    x = PlotAxis(f"{metric} reached", log=not target.rises and min(values) > 0, reverse=not target.rises)
    x = facets.share_axis(x, [Line(values, values)])  # it reads only y values, so the x values are passed as both
    cells = [look.cell for look in selection.kept]
    at_one = Line(_list_axis_ends(x), [1, 1], captions.name_baseline(cells), INK, width=1, group="baseline")
    y = facets.share_axis(PlotAxis(NAMES[key], log=True, suffix="x" if key == SPEEDUP else ""), [*all_lines, at_one])
    guides = [at_one]
    if target.level is not None:
        guides.append(Line([target.level] * 2, _list_axis_ends(y), "target", GREY, "dot", width=1.5, group="target"))

    title = f"{NAMES[key].capitalize()} over the {'loss' if target.metric == LOSS else metric} reached"
    remarks = captions.explain_spread(all_lines, cells)
    plans = []
    for heading, (panel_lines, keys) in drawn.items():
        plans.append(plan_lines([*panel_lines, *guides], x, y, heading or title, keys=keys, remarks=remarks))
    figure = go.Figure(plans[0]) if "" in panels else join_facets(plans, title)
    caption = captions.write_caption("curve", DEFINITIONS[key].format(goal="each value"), cells)
    return selection.noted(captions.add_caption(figure, caption))


def _list_axis_ends(axis: PlotAxis) -> list[float]:
    return [limit for limit in axis.limits if limit is not None]


@lru_cache(1)  # both figures of a table ask for them
def _choose_curves(table: RankingTable) -> tuple[Selection, dict[str, list[Look]], dict[int, _Ratios]]:
    """Return the cells that are shown, those of each panel by its title, and their curves by the `id` of the cell."""
    selection = Selection(table)
    panels = split_into_panels(table, selection)
    selection.keep(lambda look: all(run.baseline for run in look.cell.runs), "there is no baseline")
    selection.keep(lambda look: not look.cell.values(EXTENT), "only the throughput of the baseline can be compared")
    selection.keep(lambda look: not any(run.has_blown_up for run in look.cell.runs), "a run blew up")
    max_curves = min(MOST, MOST_IN_ALL // len(panels))
    shown_ids: set[int] = set()
    for panel in _restrict_panels(panels, selection).values():
        shown_ids.update(map(id, foremost(panel, max_curves)))
    selection.keep(lambda look: id(look) in shown_ids, f"only {max_curves} curves fit")
    ratios = {}
    for look in selection.kept:
        cell_ratios = _align_runs(look.cell, table.target)
        if cell_ratios:
            ratios[id(look.cell)] = cell_ratios
    selection.keep(
        lambda look: id(look.cell) in ratios, "the curve of a baseline is gone, or shares too few values with the runs"
    )
    return selection, _restrict_panels(panels, selection), ratios


def _restrict_panels(panels: Mapping[str, Sequence[Look]], selection: Selection) -> dict[str, list[Look]]:
    """Return the panels with only the chosen cells, and without those panels that are then empty."""
    kept_ids = {id(look) for look in selection.kept}
    restricted = {}
    for heading, panel in panels.items():
        shown = [look for look in panel if id(look) in kept_ids]
        if shown:
            restricted[heading] = shown
    return restricted


def _align_runs(cell: Cell, target: Target) -> _Ratios | None:
    """Interpolate the curves of a cell's runs at common values; None if they have fewer than two in common."""
    sign = 1 if target.rises else -1  # `np.interp` needs values that rise
    curves = [_derive_points(run) for run in cell.runs]
    if not all(curves):
        return None
    progress = [np.array([sign * point[VALUE] for point in points]) for points in curves]
    grid = np.unique(np.concatenate(progress))
    grid = grid[(grid >= max(run[0] for run in progress)) & (grid <= min(run[-1] for run in progress))]  # common range
    if len(grid) < 2:
        return None
    grid = grid[np.linspace(0, len(grid) - 1, min(POINTS, len(grid))).round().astype(int)]
    by_key = {}
    for key in NAMES:
        interpolated = []
        for run_progress, points in zip(progress, curves, strict=True):
            interpolated.append(np.interp(grid, run_progress, [point[key] for point in points]))
        by_key[key] = np.stack(interpolated)
    return _Ratios(sign * grid, by_key)


def _derive_points(run: ComparedRun) -> list[dict[str, float]]:
    """Return a run's points that a logarithmic axis can show; none if its baseline's history is gone."""
    assert run.baseline is not None
    try:
        points = Speedup(run, run.baseline).list_points()
    except UserError:
        return []
    return [point.values for point in points if min(point.values[SPEEDUP], point.values[EFFICIENCY]) > 0]


def _draw_curve(look: Look, ratios: _Ratios, key: str, group: str, has_band: bool) -> Line:
    runs = ratios.by_key[key]
    mean = np.exp(np.log(runs).mean(axis=0))  # the table's means of ratios are geometric too
    line = Line(ratios.values, mean, look.name, look.shade, width=1.5, group=group, sparse=True, **look.style)
    if has_band and len(runs) > 1:
        return replace(line, low=runs.min(axis=0), high=runs.max(axis=0))
    return line
