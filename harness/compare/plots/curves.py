"""Learning curves with a band over seeds: any metric over epochs, run time, updates, rounds or bytes.

Where methods compete under several conditions, each condition gets a panel. If one panel needs a logarithmic x axis,
all get one. Curves are drawn to their ends. Only a loss that blew up may leave the plot, since it would flatten all
others.
"""

import math
from collections.abc import Sequence
from dataclasses import dataclass, replace

import plotly.graph_objects as go

from harness.compare.plots import captions, facets
from harness.compare.plots.averaging import Curve, curve, smooth_if_noisy
from harness.compare.plots.lines import Line, Plan, plan_lines
from harness.compare.plots.looks import (
    Look,
    choose_shape,
    clock,
    foremost,
    legend_group,
    legend_keys,
    list_clock_keys,
    order_by_settings,
)
from harness.compare.plots.panels import join_facets
from harness.compare.plots.selection import Selection
from harness.compare.plots.style import BYTES, GREY, INK, PlotAxis, pale, unit
from harness.compare.ranking.rows import RankingTable
from harness.compare.reading.runs import with_readable_rows
from harness.compare.verdict.contests import KINDS, list_map_contests
from harness.target import LOSS, Target

MOST = 16  # the most curves of a panel, as of eight methods on two clocks; the legend of more would fill it
MOST_IN_ALL = 120  # the most curves of all panels together
SHOWN = 6  # the most curves that get a band; more bands would hide each other
WIDE = 8  # an axis of times or bytes is logarithmic if the longest curve is this many times as long as the shortest
BEYOND = 1.5  # if a loss blew up, the axis ends this factor above the initial loss
TICKS = 5  # a logarithmic axis has a tick at each power of ten, up to this many
PALE = 0.65  # the fraction of white in the line of a noisy curve's own values
SENT = "progress/sent_bytes"
OVER = {  # the key of `history.jsonl` for each x axis
    "epochs": "progress/epoch",
    "time": "time/run_s",
    "updates": "progress/update",
    "rounds": "progress/update",
    "bytes": SENT,
}


@dataclass(frozen=True)
class _Axes:
    """The quantities, the x axis and the title of a figure of curves.

    Args:
        key, over: the columns of the table of evaluations for the y axis and the x axis.
        size: the x axis's unit, by which values are divided, such as 0.001 for milliseconds.
        target: the target, if it is a value of `key`.
    """

    key: str
    over: str
    x: PlotAxis
    size: float
    title: str
    target: Target | None


def loss_over_epochs(table: RankingTable) -> go.Figure | None:
    """Plot the target's metric of each cell against epochs."""
    return draw_curves(table, "epochs")


def loss_over_updates(table: RankingTable) -> go.Figure | None:
    """Plot the target's metric of each cell against the number of updates, which are rounds in federated training."""
    return draw_curves(table, "rounds" if has_rounds(table) else "updates")


def loss_over_time(table: RankingTable) -> go.Figure | None:
    """Plot the target's metric of each cell against run time, on the cell's own clock."""
    return draw_curves(table, "time")


def loss_over_bytes(table: RankingTable) -> go.Figure | None:
    """Plot the target's metric of each cell against the bytes that all workers have sent."""
    return draw_curves(table, "bytes")


def metric_over_epochs(table: RankingTable, key: str) -> go.Figure | None:
    """Plot any column of `history.jsonl` against epochs, or a script's against steps; None if no cell has it."""
    return draw_curves(table, "updates" if table.period == "step" else "epochs", key)


def has_rounds(table: RankingTable) -> bool:
    """Return whether all cells train clients, so that each update of the model is a round."""
    return all("num_clients" in line.cell.first_run.config.get("algorithm", {}) for line in table.lines)


def draw_curves(table: RankingTable, over: str, key: str = "") -> go.Figure | None:
    """Plot a metric, by default the target's, against one of `OVER`; None if no cell has both."""
    selection = Selection(table)
    axes = _plan_axes(table, selection.kept, over, key)
    panels = split_into_panels(table, selection)
    max_curves = min(MOST, MOST_IN_ALL // len(panels))
    shown_ids: set[int] = set()
    for panel in panels.values():
        shown_ids.update(map(id, foremost(panel, max_curves)))
    selection.keep(lambda look: id(look) in shown_ids, f"only {max_curves} curves fit")
    if over == "bytes":
        selection.keep(lambda look: any(look.cell.values(SENT)), "nothing was sent")
    curves = {id(look.cell): curve(look.cell, axes.over, axes.key) for look in selection.kept}
    selection.keep(lambda look: curves[id(look.cell)], f"a run has fewer than two finite values of {axes.key}")
    if not selection.kept:
        return None

    cells = [look.cell for look in selection.kept]
    baseline_curves = _average_baselines(table, axes)
    baseline_name = captions.name_baseline(cells)
    baselines = _draw_baselines(table, baseline_curves, axes, baseline_name)
    methods = list_methods(table, selection.kept)
    drawn: dict[str, tuple[list[Line], list[Line]]] = {}  # the lines and the legend's entries of each panel
    for heading, panel in panels.items():
        shown = [look for look in panel if curves.get(id(look.cell))]
        if shown:
            groups, keys = group_looks(table, shown, methods, is_facet=bool(heading))
            panel_lines = []
            for look, group in groups:
                panel_lines += _draw_curve(look, curves[id(look.cell)], group, axes, has_band=len(shown) <= SHOWN)
            if len(baselines) > 1:
                keys.append(Line((), (), baseline_name, INK, width=1.5, group="baseline"))
            drawn[heading] = [*panel_lines, *baselines], keys
    all_lines = [line for panel_lines, _ in drawn.values() for line in panel_lines]
    y = _make_y_axis(axes, all_lines, selection.kept)
    is_log = any(_needs_log_axis(axes, panel_lines) for panel_lines, _ in drawn.values())
    remarks = captions.explain_spread(all_lines, cells)
    if any(smooth_if_noisy(mean.y) is not None for mean in baseline_curves.values()):
        remarks.append("black: smoothed")
    plans = []
    for heading, (panel_lines, keys) in drawn.items():
        x = _make_log_axis(axes.x, panel_lines) if is_log else axes.x
        plans.append(_draw_panel(panel_lines, keys, axes.target, x, y, heading or axes.title, remarks))
    figure = go.Figure(plans[0]) if len(panels) == 1 else join_facets(plans, axes.title)
    meaning = f"how {'the training loss' if axes.key == LOSS else axes.key} changes during training"
    return selection.noted(captions.add_caption(figure, captions.write_caption("curve", meaning, cells)))


def _plan_axes(table: RankingTable, all_looks: Sequence[Look], over: str, key: str) -> _Axes:
    """Return the axes of a figure of the metric `key`, by default the target's, against one of `OVER`."""
    target = table.target
    name = key or ("Loss" if target.metric == LOSS else target.metric)
    key = key or target.metric
    words = over
    x = PlotAxis(over)
    size = 1.0
    if over == "time":
        unit_name, size = unit([run.rows[-1][OVER[over]] for run in table.runs if run.rows])
        words = "run time"
        x = PlotAxis(f"run time ({clock(all_looks, unit_name)})")
    elif over == "bytes":
        unit_name, size = unit([run.summary.get(SENT, 0) for run in table.runs], BYTES)
        x = PlotAxis(f"sent by all workers ({unit_name})")
    elif over == "updates" and table.period == "step":
        words = "steps"
        x = PlotAxis(words)
    elif over == "updates":
        x = PlotAxis("updates of the model")
    has_level = key == target.metric and target.level is not None
    return _Axes(key, OVER[over], x, size, f"{name} over {words}", target if has_level else None)


def split_into_panels(table: RankingTable, selection: Selection) -> dict[str, list[Look]]:
    """Return the cells of each panel by its title. A single panel has the title ""."""
    if not any(list_map_contests(table, kind) for kind in KINDS):
        return {"": selection.kept}
    look_by_cell = {id(look.cell): look for look in selection.kept}
    panels = {}
    for facet in facets.split_rows(table.rows, table.design, table.design.condition_factors)[: facets.MOST]:
        cell_ids = dict.fromkeys(id(line.cell) for row in facet.rows for line in row.lines)
        panels[facet.title] = [look_by_cell[cell_id] for cell_id in cell_ids]
    shown_ids = {id(look) for panel in panels.values() for look in panel}
    selection.keep(lambda look: id(look) in shown_ids, f"only {facets.MOST} panels fit")
    return panels


def list_methods(table: RankingTable, shown: Sequence[Look]) -> list[str]:
    """Return the names of the methods of some cells, in the order in which they get their shapes."""
    cells = sorted((look.cell for look in shown), key=lambda cell: order_by_settings(cell, table.design))
    return list(dict.fromkeys(map(table.design.name_method, cells)))


def group_looks(
    table: RankingTable, panel: Sequence[Look], methods: Sequence[str], is_facet: bool
) -> tuple[list[tuple[Look, str]], list[Line]]:
    """Return each look of a panel with its legend group, and the `keys`: lines that appear only in the legend."""
    shown = sorted(panel, key=lambda look: (look.cell.kind, look.line.rank))
    if is_facet:
        return _group_by_method(table, shown, methods)
    groups = [(look, legend_group(look, shown, by_workers=True)) for look in shown]
    return groups, legend_keys(shown, by_workers=True)


def _group_by_method(
    table: RankingTable, shown: Sequence[Look], methods: Sequence[str]
) -> tuple[list[tuple[Look, str]], list[Line]]:
    """Return each look with its method's name, and the legend's entries. A method looks alike in all panels."""
    groups = []
    keys: dict[str, Line] = {}
    for look in shown:
        method = table.design.name_method(look.cell)
        symbol = choose_shape(methods.index(method))
        groups.append((replace(look, shade=look.colour, symbol=symbol), method))
        keys.setdefault(method, Line((), (), method, look.colour, marks="filled", symbol=symbol, group=method))
    return groups, [*keys.values(), *list_clock_keys(shown)]


def _draw_curve(look: Look, mean: Curve | None, group: str, axes: _Axes, has_band: bool) -> list[Line]:
    """Return the line of a cell. A noisy one is a running mean, which is drawn over a pale line of the values."""
    assert mean is not None
    line = Line(mean.x / axes.size, mean.y, look.name, look.shade, width=1.5, group=group, sparse=True, **look.style)
    smoothed = None if look.cell.has_blown_up else smooth_if_noisy(mean.y)
    if has_band and len(look.cell.runs) > 1:
        low_x, low = mean.low
        high_x, high = mean.high
        line = replace(line, low=low, high=high, band_x=(low_x / axes.size, high_x / axes.size))
    if smoothed is None:
        return [line]
    return [replace(line, y=smoothed), Line(line.x, line.y, colour=pale(look.shade, PALE), width=0.7, group=group)]


def _average_baselines(table: RankingTable, axes: _Axes) -> dict[tuple[str, str], Curve]:
    """Return the curve of each sequential baseline by its clock and name, unless its history is gone or damaged."""
    means = {}
    baselines = table.baselines if axes.over != SENT else ()  # a sequential run sends nothing
    for baseline in baselines:
        _, damaged = with_readable_rows(baseline.cell.runs)
        mean = None if damaged else curve(baseline.cell, axes.over, axes.key)
        if mean:
            kind = baseline.cell.kind
            means[kind, baseline.cell.hardware if baseline.machine else kind] = mean
    return means


def _draw_baselines(
    table: RankingTable, means: dict[tuple[str, str], Curve], axes: _Axes, common_name: str
) -> list[Line]:
    drawn = []
    has_real = any(row.real for row in table.rows)
    for (kind, machine), mean in means.items():
        name = f"{common_name}, {machine}" if len(table.baselines) > 1 else common_name
        smoothed = smooth_if_noisy(mean.y)
        line = Line(mean.x / axes.size, mean.y if smoothed is None else smoothed, name, INK, width=1.5)
        drawn.append(replace(line, group="baseline", stroke="dash" if has_real and kind != "real" else "solid"))
    return drawn


def _draw_panel(
    drawn: Sequence[Line],
    keys: Sequence[Line],
    target: Target | None,
    x: PlotAxis,
    y: PlotAxis,
    title: str,
    remarks: Sequence[str],
) -> Plan:
    """Return a panel with its curves, the target's line, and the legend's entries `keys` and `remarks`."""
    keys = list(keys)
    guides = []
    if not all(line.name for line in drawn):  # only the pale lines below smoothed curves have no name
        keys.append(Line((), (), "before smoothing", pale(GREY, PALE), width=0.7))
    if target and target.level is not None:
        x_values = list(filter(x.can_show, _list_x_values(drawn)))
        ends = [min(x_values), max(x_values)]
        arrivals = [_find_arrival(line, target) for line in drawn if line.name]
        if not all(arrivals) or _has_more_room_at_start(x, ends, list(filter(None, arrivals))):
            ends.reverse()  # the name stands at the last point, where no curve should pass
        guides.append(Line(ends, [target.level] * 2, "target", GREY, "dot", width=1, is_guide=True))
    ordered = sorted(drawn, key=lambda line: bool(line.name))  # pale lines lie below the others
    return plan_lines([*ordered, *guides], x, y, title, keys=keys, remarks=remarks)


def _has_more_room_at_start(x: PlotAxis, ends: Sequence[float], arrivals: Sequence[float]) -> bool:
    """Return whether the curves cross the target's line further from its start than from its end."""
    return x.place(min(arrivals)) - x.place(ends[0]) > x.place(ends[1]) - x.place(max(arrivals))


def _needs_log_axis(axes: _Axes, drawn: Sequence[Line]) -> bool:
    """Return whether a linear x axis would squeeze a panel's fastest curve against the y axis."""
    lengths = [_find_arrival(line, axes.target) or line.x[-1] for line in drawn]
    is_wide = max(line.x[-1] for line in drawn) > WIDE * min(lengths) > 0
    return is_wide and axes.over in (OVER["time"], SENT)


def _make_log_axis(x: PlotAxis, drawn: Sequence[Line]) -> PlotAxis:
    """Return the x axis of a panel as a logarithmic one."""
    x_values = [value for value in _list_x_values(drawn) if value > 0]
    powers = range(math.ceil(math.log10(min(x_values))), math.floor(math.log10(max(x_values))) + 1)
    ticks: list[float] = []
    if 2 <= len(powers) <= TICKS:  # more would not fit a narrow panel
        ticks = [10.0**power for power in powers]
    return replace(x, log=True, ticks=ticks)


def _list_x_values(drawn: Sequence[Line]) -> list[float]:
    return [value for line in drawn for value in line.x]


def _find_arrival(line: Line, target: Target | None) -> float | None:
    """Return the x of a curve's first point that meets the target; None if there is none."""
    for x, y in zip(line.x, line.y, strict=True):
        if target and target.gap({target.metric: y}) <= 0:
            return x
    return None


def _make_y_axis(axes: _Axes, drawn: Sequence[Line], shown: Sequence[Look]) -> PlotAxis:
    """Return a y axis that holds the target and all curves, except where a loss blew up."""
    falls = axes.key == LOSS or (axes.target is not None and not axes.target.rises)
    levels = [axes.target.level] if axes.target and axes.target.level is not None else []
    is_positive = all(min(line.y) > 0 for line in drawn) and all(value > 0 for value in levels)
    axis = PlotAxis("training loss" if axes.key == LOSS else axes.key, log=falls and is_positive)
    blown_up = {look.name for look in shown if look.cell.has_blown_up}
    fitted = [Line(levels, levels)]  # these lines are not drawn, and only set the limits of the axis
    for line in drawn:
        if line.name in blown_up and axes.key.endswith("loss"):
            fitted.append(Line(line.x, [min(value, BEYOND * line.y[0]) for value in line.y]))
        else:
            fitted.append(line)
    return facets.share_axis(axis, fitted)
