"""Speedups and efficiency over the number of workers, with the laws that fit them."""

from collections.abc import Callable, Sequence
from dataclasses import replace

import numpy as np
import plotly.graph_objects as go

from harness.compare.plots.lines import Line, Stroke, lines
from harness.compare.plots.looks import Look, series, workers_axis
from harness.compare.plots.selection import Selection
from harness.compare.plots.style import GREY, INK, Axis
from harness.compare.ranking.laws import Law, amdahl, universal
from harness.compare.ranking.lines import SPEEDUPS
from harness.compare.ranking.rows import Table

LAWS: tuple[tuple[Callable[..., Law | None], str, Stroke], ...] = (
    (amdahl, "Amdahl's law", "dot"),
    (universal, "universal scalability law", "dashdot"),
)


def throughput_speedup(table: Table) -> go.Figure | None:
    """Plot the throughput speedup over the sequential baseline against the number of workers."""
    return _speedups(table, "throughput", "Speedup in throughput")


def time_speedup(table: Table) -> go.Figure | None:
    """Plot the speedup in time to the target against the number of workers."""
    return _speedups(table, "time_to_target", "Speedup to the target")


def parallel_efficiency(table: Table) -> go.Figure | None:
    """Plot the throughput speedup per worker against the number of workers."""
    chosen = Selection(table).with_speedup("throughput")
    found = _groups(chosen)
    drawn = [_line(group, "throughput", per_worker=True) for group in found]
    if not drawn:
        return None
    x = workers_axis([look for group in found for look in group])
    ends = [min(x.ticks), max(x.ticks)]
    y = Axis("parallel efficiency", limits=(0, None))
    ideal = Line(ends, [1, 1], "ideal", GREY, "dot", width=1)
    return chosen.noted(lines([ideal, *drawn], x, y, "Efficiency of each worker"))


def _speedups(table: Table, name: str, title: str) -> go.Figure | None:
    chosen = Selection(table).with_speedup(name)
    found = _groups(chosen)
    if not found:
        return None
    fitted = {group[0].tint: group for group in reversed(found)}  # of two twins, fit only the real one
    fits = [fit for group in fitted.values() for fit in _fits(group, name)]
    x = workers_axis([look for group in found for look in group], beyond=bool(fits))
    ends = [min(x.ticks), max(x.ticks)]
    # The legend shows the first line of a group, so that line gets a neutral colour and not an algorithm's.
    keys = {fit.name: replace(fit, x=fit.x[:1], y=fit.y[:1], colour=INK) for fit in fits}.values()
    ideal = [end / _baseline_workers(found[0][0]) for end in ends]
    guides = [Line(ends, ideal, "ideal", GREY, "dot", width=1), Line(ends, [1, 1], "baseline", INK, width=1)]
    drawn = [*guides, *(_line(group, name) for group in found), *keys, *fits]
    return chosen.noted(lines(drawn, x, Axis("speedup", log=True, suffix="x"), title))


def _baseline_workers(look: Look) -> int:
    """Return the number of workers of a cell's baseline: one, or the fewest that a script ran with."""
    return look.cell.first_run.summary.get("speedup/baseline_num_workers", 1)


def _groups(chosen: Selection) -> list[list[Look]]:
    """Group the cells by series; empty unless some series has several numbers of workers."""
    found = series(chosen.kept)
    return found if any(len(group) > 1 for group in found) else []


def _line(group: Sequence[Look], name: str, per_worker: bool = False) -> Line:
    workers = [look.cell.num_workers for look in group]
    values = []
    for look in group:
        mean = look.line.speedups[name].value
        runs = look.cell.values(SPEEDUPS[name])
        values.append((min(mean, *runs), mean, max(mean, *runs)))
    low, mean, high = np.transpose(values) / (np.divide(workers, _baseline_workers(group[0])) if per_worker else 1)
    look = group[0]
    return Line(workers, mean, look.series, look.tint, low=low, high=high, **look.style)


def _fits(group: Sequence[Look], name: str) -> list[Line]:
    """Return the laws that fit the speedups of a series, up to twice as many workers as were measured."""
    workers = [look.cell.num_workers for look in group]
    speedups = [look.line.speedups[name].value for look in group]
    fine = np.geomspace(min(workers), 2 * max(workers), 40)
    drawn = []
    for law, title, stroke in LAWS:
        if found := law(workers, speedups):
            says = f"{group[0].series}: {found.contention:.2g} one at a time, {found.crosstalk:.2g} crosstalk"
            curve = [found.speedup(each) for each in fine]
            drawn.append(
                Line(fine, curve, title, group[0].tint, stroke, width=1, hover=[says] * len(fine), group=title)
            )
    return drawn
