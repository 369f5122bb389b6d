"""Plots the result against a numeric setting that varies among the runs, such as the learning rate or a bandwidth."""

import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from statistics import fmean
from typing import Any

import plotly.graph_objects as go

from harness.compare import ranking
from harness.compare.labels import COLUMNS, differing, labelled, settings
from harness.compare.plots.lines import Line, lines
from harness.compare.plots.looks import SHAPES, colours, counted, paler
from harness.compare.plots.style import Axis, unit
from harness.compare.quantities import quantity, tokens_per_s
from harness.compare.ranking import RANKED_BY, TARGET, Table

WORKERS = "hardware.num_workers"
SPAN = 4  # an axis is logarithmic if its largest value is at least this many times its smallest
TICKS = 8  # an axis has a tick at each value, up to this many
SHOWN = 8  # the number of lines that are visible at first; a click on a name shows another one


@dataclass(frozen=True)
class _Point:
    """A cell with its colour and all its settings, by their dotted names."""

    line: ranking.Line
    colour: str
    settings: Mapping[str, Any]


def numbers(table: Table) -> list[str]:
    """Return the numeric settings that a sweep varies, or that are the only difference between some cells.

    The first table of a problem stands for all its tables, which differ in a setting of the problem or the target. The
    number of workers is included only if no speedup figure shows it.
    """
    own = _points(table, WORKERS)
    whole = _points(table, "problem")
    names = [name for point in own for name in point.settings if not _is_of_problem(name)]
    names += [name for point in whole for name in point.settings if _is_of_problem(name)]
    has_speedups = any(line.speedups for line in table.lines)
    return [
        name
        for name in dict.fromkeys(names)
        if not (name.startswith("host.") or name.endswith("seed") or (name == WORKERS and has_speedups))
        and _varies(whole if _is_of_problem(name) else own, name)
    ]


def result_over(table: Table, name: str) -> go.Figure | None:
    """Plot the ranked quantity against a setting; if no run reached the target, plot the target's final metric."""
    points = _with_number(_points(table, name), name)
    y, measure, size = _result(table, [point.line for point in points])
    groups = _series(points, name)
    names = _names(groups, name)
    shades = paler([group[0].colour for group in groups], map(_without_clock, names))
    pairs = list(dict.fromkeys(map(_without_clock, names)))
    first = _foremost(groups, names)
    drawn: list[Line] = []
    for group, label, shade in zip(groups, names, shades, strict=True):
        own = sorted(group, key=lambda point: point.settings[name])
        look = {"name": label, "colour": shade, "group": label, "shown": label in first}
        look["symbol"] = SHAPES[pairs.index(_without_clock(label)) % len(SHAPES)]
        drawn += _lines(own, name, measure, size, look)
    if not drawn:
        return None
    values = sorted({point.settings[name] for point in points})
    x = Axis(name, log=values[0] > 0 and values[-1] >= SPAN * values[0], ticks=values if len(values) <= TICKS else ())
    what = y.title.partition(" (")[0]
    return lines(drawn, x, y, f"{what if '/' in what else what.capitalize()} over {name.rpartition('.')[2]}")


def _without_clock(name: str) -> str:
    return re.sub(", (real|simulated)$", "", name)


def _is_of_problem(name: str) -> bool:
    return name.startswith(COLUMNS["problem"])


def _points(table: Table, name: str) -> list[_Point]:
    """Return the cells among which a setting may vary, in the order of their tables."""
    rows = table.rows
    of_row = colours(table)
    if _is_of_problem(name):
        rows = [row for row in table.all_rows if _kind_of_table(row) == _kind_of_table(table.rows[0])]
        rows = rows if rows and rows[0] is table.rows[0] else []
    found = {}
    for row, line in ((each, one) for each in rows for one in each.lines):
        own = {key: each for column in COLUMNS for key, each in settings(line.cell.runs[0].manifest, column).items()}
        found[id(line.cell)] = _Point(line, of_row[id(row)], own | {WORKERS: line.cell.num_workers})
    return list(found.values())


def _kind_of_table(row: ranking.Row) -> tuple:
    run = row.lines[0].cell.runs[0]
    return run.manifest["tags"][2], row.lines[0].key, run.target.metric


def _with_number(points: Sequence[_Point], name: str) -> list[_Point]:
    return [point for point in points if type(point.settings.get(name)) in (int, float)]


def _varies(points: Sequence[_Point], name: str) -> bool:
    points = _with_number(points, name)
    if len({point.settings[name] for point in points}) < 2:
        return False
    is_swept = any(name in run.manifest.get("varied", {}) for point in points for run in point.line.cell.runs)
    return is_swept or any(len(group) > 1 for group in _series(points, name))


def _others(points: Sequence[_Point], name: str) -> list[dict[str, Any]]:
    """Return each cell's settings, except `name` and the settings that only repeat its value, as `${...}` does."""
    own = {key for point in points for key, value in point.settings.items() if value != point.settings[name]}
    return [{key: value for key, value in point.settings.items() if key in own} for point in points]


def _series(points: Sequence[_Point], name: str) -> list[list[_Point]]:
    """Group the cells that differ only in the setting `name`."""
    groups: dict[tuple, list[_Point]] = {}
    for point, others in zip(points, _others(points, name), strict=True):
        groups.setdefault((*_options(point), frozenset(others.items())), []).append(point)
    return list(groups.values())


def _options(point: _Point) -> tuple[str, str, str]:
    cell = point.line.cell
    return cell.option, cell.runs[0].manifest["tags"][1], cell.kind


def _names(groups: Sequence[Sequence[_Point]], name: str) -> list[str]:
    """Name each series by what distinguishes it from the others. Cells that no line joins share a name."""
    firsts = [group[0] for group in groups]
    is_joined = any(len(group) > 1 for group in groups)
    machines = {_options(point)[1:] for point in firsts}
    kinds = {_options(point)[2] for point in firsts}
    has_workers = is_joined and name != WORKERS and len({point.settings[WORKERS] for point in firsts}) > 1
    others = _others([point for group in groups for point in group], name)
    varying = {key for each in others for key in each} - {WORKERS} if is_joined else set()
    found = []
    for point in firsts:
        option, machine, kind = _options(point)
        kin = [each for each in firsts if _options(each) == _options(point)]
        labels = differing([{key: each.settings[key] for key in each.settings if key in varying} for each in kin])
        label = labelled(option, labels[[id(each) for each in kin].index(id(point))])
        label += f" on {machine}" * (len(machines) > len(kinds))
        if has_workers:
            label += f", {counted(point.settings[WORKERS])}"
        found.append(label + f", {kind}" * (len(kinds) > 1))
    return found


def _foremost(groups: Sequence[Sequence[_Point]], names: Sequence[str]) -> list[str]:
    """Return the names of the series that are visible at first: the best of each algorithm, then the second, ..."""
    keys = [(group[0].colour, group[0].line.cell.kind) for group in groups]
    order = sorted(range(len(groups)), key=lambda place: keys[:place].count(keys[place]))
    return list(dict.fromkeys(names[place] for place in order))[:SHOWN]


# returns a line's mean, then the values of its runs; empty if unknown
Measure = Callable[[ranking.Line], Sequence[float]]


def _result(table: Table, found: Sequence[ranking.Line]) -> tuple[Axis, Measure, float]:
    """Return the axis of results, a function that measures a cell, and the size of the axis's unit."""
    clocks = {line.cell.runs[0].clock for line in found}
    virtual = "virtual " if clocks == {"virtual"} else ""
    if table.unit:
        has_tokens = all(quantity(line.cell, tokens_per_s) for line in found)
        title = f"{'tokens' if has_tokens else table.unit} a {virtual}second"
        return Axis(title, log=True), _tokens if has_tokens else lambda line: [line.rate] if line.rate else [], 1.0
    if table.key == TARGET and not any(line.time for line in found):
        return Axis(f"{table.target.metric} at the end"), partial(_mean, key=table.target.metric), 1.0
    times = [line.time.value for line in found if line.time]
    name, size = unit(times)
    name = f"{name}; simulated: virtual {name}" if len(clocks) > 1 else virtual + name
    return Axis(f"{RANKED_BY[table.key]} ({name})", log=min(times, default=0) > 0), _times, size


def _tokens(line: ranking.Line) -> list[float]:
    return [found.value] if (found := quantity(line.cell, tokens_per_s)) else []


def _mean(line: ranking.Line, key: str) -> list[float]:
    values = [run.summary[key] for run in line.cell.runs if key in run.summary and run.status == "finished"]
    return [fmean(values), *values] if values else []


def _times(line: ranking.Line) -> list[float]:
    return [line.time.value, *line.cell.values(line.key)] if line.time else []


def _lines(points: Sequence[_Point], name: str, measure: Measure, size: float, look: dict[str, Any]) -> Iterator[Line]:
    """Yield the line of a series, and separate points for the cells that missed the target, at their run time."""
    is_real = points[0].line.cell.kind == "real"
    if known := [(point, [value / size for value in found]) for point in points if (found := measure(point.line))]:
        x = [point.settings[name] for point, _ in known]
        y = [values[0] for _, values in known]
        low, high = ([end(values) for _, values in known] for end in (min, max))
        labels = [point.line.reached for point, _ in known]
        more: dict[str, Any] = {"labels": labels if any(labels) else ()}
        more |= {"low": low, "high": high} if low != high else {}
        yield Line(x, y, stroke="solid" if is_real else "dash", marks="filled" if is_real else "hollow", **look, **more)
    if measure is _times and (missed := [point for point in points if not point.line.time and point.line.missed_s]):
        x = [point.settings[name] for point in missed]
        y = [point.line.reach.time_s / size for point in missed]
        statuses = ({run.status for run in point.line.cell.runs} for point in missed)
        yield Line(
            x,
            y,
            stroke="",
            marks="cross",
            labels=["diverged" if "diverged" in each else "missed" for each in statuses],
            **look,
        )
