"""Plots of trade-offs: hardware efficiency against statistical efficiency, and bytes against time."""

import math
from collections.abc import Iterator, Sequence
from statistics import fmean

import plotly.graph_objects as go

from harness.compare.grouping.cells import Cell
from harness.compare.grouping.quantities import SENT, average_bytes_to_target
from harness.compare.plots.lines import Line, lines
from harness.compare.plots.looks import Look, clock, series
from harness.compare.plots.selection import MISSED, Selection
from harness.compare.plots.style import BYTES, GREY, Axis, unit
from harness.compare.ranking.lines import TARGET
from harness.compare.ranking.rows import Table

MOST = 24  # the most points of a figure
ROOM = 1.3  # the margin around the outermost points, as a factor


def efficiency_plane(table: Table) -> go.Figure | None:
    """Plot each cell by its two efficiencies. Points on one grey line reach the target equally fast."""
    chosen = Selection(table).with_speedup("time_to_target").limit(MOST, "points")
    known = chosen.kept
    if len(known) < 2:
        return None
    names = "throughput", "statistical_efficiency"
    places = [tuple(look.line.speedups[name].value for name in names) for look in known]
    box = [(min(each) / ROOM, max(each) * ROOM) for each in zip(*places, strict=True)]
    x = Axis("speedup in throughput", log=True, limits=box[0], suffix="x")
    y = Axis("statistical efficiency", log=True, limits=box[1])
    return chosen.noted(lines([*_equally_fast(*box), *_paths(known, places)], x, y, "Where a speedup comes from"))


def time_and_bytes(table: Table) -> go.Figure | None:
    """Plot each cell by its time and its bytes sent to reach the target. Grey steps mark the Pareto frontier."""
    chosen = Selection(table).keep(lambda look: look.line.reach.reached, MISSED)
    known = chosen.keep(lambda look: sent_bytes(look.cell), "nothing was sent").limit(MOST, "points").kept
    if table.key != TARGET or len(known) < 2:
        return None
    name, size = unit([look.line.reach.time_s for look in known])
    sent = [sent_bytes(look.cell) for look in known]
    label, bytes_each = unit(sent, BYTES)
    places = [(look.line.reach.time_s / size, one / bytes_each) for one, look in zip(sent, known, strict=True)]
    drawn = _paths(known, places)
    for clock_name in ("wall", "virtual"):
        own = [place for place, look in zip(places, known, strict=True) if look.cell.clock == clock_name]
        drawn += _frontier(own)
    x = Axis(f"time to the target ({clock(known, name)})", log=True)
    is_estimated = any(average_bytes_to_target(look.cell) is None for look in known)
    y = Axis(f"{label} sent until then{' (estimated)' * is_estimated}", log=True)
    return chosen.noted(lines(drawn, x, y, "Time against bytes"))


def sent_bytes(cell: Cell) -> float:
    """Return the mean bytes that a cell sends until the target; 0 if it sends nothing or misses the target.

    Earlier releases recorded only the bytes of the whole run, which are then spread evenly over its epochs.
    """
    sizes = []
    for run in cell.runs:
        summary = run.summary
        if SENT in summary:
            sizes.append(summary[SENT])
        elif all(summary.get(key) for key in ("comm/bytes_total", "stat/epochs_to_target", "progress/epoch")):
            sizes.append(summary["comm/bytes_total"] * summary["stat/epochs_to_target"] / summary["progress/epoch"])
    return fmean(sizes) if sizes else 0


def _paths(known: Sequence[Look], places: Sequence[tuple[float, ...]]) -> list[Line]:
    """Return a line through the cells of each series. One clock's cells are labelled with their numbers of workers."""
    at = {id(look): place for look, place in zip(known, places, strict=True)}
    labelled: set[str] = set()
    found = []
    for group in series(known):
        look = group[0]
        x, y = ([at[id(each)][axis] for each in group] for axis in (0, 1))
        counts = [] if look.tint in labelled else [f"{each.cell.num_workers}" for each in group]
        labelled.add(look.tint)
        found.append(Line(x, y, look.series, look.tint, width=1, labels=counts, **look.style))
    return found


def _equally_fast(across: tuple[float, float], up: tuple[float, float]) -> Iterator[Line]:
    """Yield hyperbolas within a box, on which throughput x statistical efficiency is a power of 2."""
    for power in range(math.ceil(math.log2(across[0] * up[0])), math.ceil(math.log2(across[1] * up[1]))):
        speedup = 2.0**power
        x = [max(across[0], speedup / up[1]), min(across[1], speedup / up[0]) / 1.06]
        yield Line(x, [speedup / each for each in x], colour=GREY, stroke="dot", width=1, labels=["", f"{speedup:g}x"])


def _frontier(places: Sequence[tuple[float, float]]) -> list[Line]:
    """Return the Pareto frontier as steps through the points that no other point beats on both axes."""
    best: list[tuple[float, float]] = []
    for x, y in sorted(places):
        if not best or y < best[-1][1]:
            best.append((x, y))
    if len(best) < 2:
        return []
    steps = [x for x, _ in best], [y for _, y in best]
    return [Line(*steps, "Pareto frontier", GREY, "dot", steps="after", width=1, group="frontier")]
