"""Plots of trade-offs: hardware efficiency against statistical efficiency, and bytes against time."""

import math
from collections.abc import Iterator, Sequence
from dataclasses import replace
from statistics import fmean

import plotly.graph_objects as go

from harness.compare.grouping.cells import Cell
from harness.compare.grouping.quantities import SENT, average_bytes_to_target
from harness.compare.plots import captions
from harness.compare.plots.lines import Line, lines
from harness.compare.plots.looks import Look, clock, series
from harness.compare.plots.selection import MISSED, Selection
from harness.compare.plots.style import BYTES, GREY, PlotAxis, unit
from harness.compare.ranking.lines import TARGET
from harness.compare.ranking.rows import RankingTable

MOST = 24  # the most points of a figure
ROOM = 1.3  # the margin around the outermost points, as a factor


def efficiency_plane(table: RankingTable) -> go.Figure | None:
    """Plot each cell by its two efficiencies. Points on one grey line reach the target equally fast."""
    selection = Selection(table).with_speedup("time_to_target").limit(MOST, "points")
    shown = selection.kept
    if len(shown) < 2:
        return None
    throughputs = [look.line.speedups["throughput"].value for look in shown]
    efficiencies = [look.line.speedups["statistical_efficiency"].value for look in shown]
    x_limits = min(throughputs) / ROOM, max(throughputs) * ROOM
    y_limits = min(efficiencies) / ROOM, max(efficiencies) * ROOM
    mark = "" if shown[0].is_beside_real else " (simulated)"
    x = PlotAxis(f"speedup in throughput{mark}", log=True, limits=x_limits, suffix="x")
    y = PlotAxis("statistical efficiency", log=True, limits=y_limits)
    paths = _draw_paths(shown, list(zip(throughputs, efficiencies, strict=True)))
    drawn = [*_draw_equal_speedups(x_limits, y_limits), *paths]
    key = Line((), (), "equal speedup", GREY, "dot", width=1)
    figure = lines(drawn, x, y, "Where a speedup comes from", keys=[key], remarks=_explain_numbers(paths))
    cells = [look.cell for look in shown]
    meaning = f"the two factors of the speedup over the {captions.name_baseline(cells)}"
    return selection.noted(captions.add_caption(figure, captions.write_caption("point", meaning, cells)))


def time_and_bytes(table: RankingTable) -> go.Figure | None:
    """Plot each cell by its time and its bytes sent to reach the target. Grey steps mark the Pareto frontier."""
    selection = Selection(table).keep(lambda look: look.line.reach.reached, MISSED)
    shown = selection.keep(lambda look: sent_bytes(look.cell), "nothing was sent").limit(MOST, "points").kept
    if table.key != TARGET or len(shown) < 2:
        return None
    time_unit, unit_s = unit([look.line.reach.time_s for look in shown])
    byte_unit, unit_bytes = unit([sent_bytes(look.cell) for look in shown], BYTES)
    places = []  # the (x, y) of each shown cell
    places_by_clock: dict[str, list[tuple[float, float]]] = {"wall": [], "virtual": []}
    for look in shown:
        places.append((look.line.reach.time_s / unit_s, sent_bytes(look.cell) / unit_bytes))
        places_by_clock[look.cell.clock].append(places[-1])
    paths = _draw_paths(shown, places)
    frontiers = []
    for clock_places in places_by_clock.values():
        frontiers += _draw_frontier(clock_places)
    x = PlotAxis(f"time to the target ({clock(shown, time_unit)})", log=True)
    y_title = f"{byte_unit} sent until then"
    if any(average_bytes_to_target(look.cell) is None for look in shown):
        y_title += " (estimated)"
    figure = lines(
        [*paths, *frontiers], x, PlotAxis(y_title, log=True), "Time against bytes", remarks=_explain_numbers(paths)
    )
    caption = captions.write_caption("point", "the time and the bytes until the target", [look.cell for look in shown])
    return selection.noted(captions.add_caption(figure, caption))


def sent_bytes(cell: Cell) -> float:
    """Return the mean bytes that a cell sends until the target; 0 if it sends nothing or misses the target.

    If a summary has only the bytes of the whole run, these are spread evenly over its epochs.
    """
    sizes = []
    for run in cell.runs:
        summary = run.summary
        if SENT in summary:
            sizes.append(summary[SENT])
        elif all(summary.get(key) for key in ("comm/bytes_total", "stat/epochs_to_target", "progress/epoch")):
            sizes.append(summary["comm/bytes_total"] * summary["stat/epochs_to_target"] / summary["progress/epoch"])
    return fmean(sizes) if sizes else 0


def _draw_paths(shown: Sequence[Look], places: Sequence[tuple[float, float]]) -> list[Line]:
    """Return a line through the cells of each series. `places` has the (x, y) of each cell in `shown`."""
    place_by_look = dict(zip(map(id, shown), places, strict=True))
    do_workers_vary = len({look.cell.num_workers for look in shown}) > 1
    labelled_tints: set[str] = set()  # twins share a tint, and only the first of them is labelled with its workers
    paths = []
    for group in series(shown):
        first = group[0]
        x, y = zip(*(place_by_look[id(look)] for look in group), strict=True)
        counts = []
        if do_workers_vary and first.tint not in labelled_tints:
            counts = [str(look.cell.num_workers) for look in group]
            labelled_tints.add(first.tint)
        path = Line(x, y, first.series, first.tint, width=1, labels=counts, are_labels_optional=True, **first.style)
        points = zip(group, x, y, strict=True)
        hover = [f"{look.name}: {point_x:.3g}, {point_y:.3g}" for look, point_x, point_y in points]
        paths.append(replace(path, hover=hover))
    return paths


def _explain_numbers(paths: Sequence[Line]) -> list[str]:
    return [captions.WORKERS] if any(path.labels for path in paths) else []


def _draw_equal_speedups(x_limits: tuple[float, float], y_limits: tuple[float, float]) -> Iterator[Line]:
    """Yield the curves on which the speedup x * y is a power of 2. On logarithmic axes they are straight lines."""
    x_low, x_high = x_limits
    y_low, y_high = y_limits
    for power in range(math.ceil(math.log2(x_low * y_low)), math.ceil(math.log2(x_high * y_high))):
        speedup = 2.0**power
        left = max(x_low, speedup / y_high)  # the line enters the figure at its left edge or at its top
        right = min(x_high, speedup / y_low) / 1.06  # it stops a little before the edge, since this end has a label
        label = f"{2**power}x" if power >= 0 else f"1/{2**-power}"
        yield Line([left, right], [speedup / left, speedup / right], "", GREY, "dot", width=1, labels=["", label])


def _draw_frontier(places: Sequence[tuple[float, float]]) -> list[Line]:
    """Return the Pareto frontier as steps through the points that no other point beats on both axes."""
    best: list[tuple[float, float]] = []
    for x, y in sorted(places):
        if not best or y < best[-1][1]:
            best.append((x, y))
    if len(best) < 2:
        return []
    times, sizes = zip(*best, strict=True)
    return [Line(times, sizes, "Pareto frontier", GREY, "dot", steps="after", width=1, group="frontier")]
