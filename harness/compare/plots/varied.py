"""Draws a quantity over the setting that a sweep varies: as lines over a number, or as bars if no number varies."""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from typing import Any

import numpy as np
import plotly.graph_objects as go

from harness.compare.plots.bars import Bar, paired
from harness.compare.plots.lines import Line, lines
from harness.compare.plots.looks import SHAPES, colours, paler
from harness.compare.plots.measures import Measure, Reading, measure_result
from harness.compare.plots.selection import note_left_out
from harness.compare.plots.style import FONT_SIZE, GREY, INK, Axis
from harness.compare.ranking import lines as results
from harness.compare.ranking.laws import amdahl
from harness.compare.ranking.lines import TARGET
from harness.compare.ranking.rows import Table
from harness.compare.ranking.sweeps import WORKERS, Series, Sweep, find_sweeps
from harness.terminal.numbers import format_ratio

SPAN = 4  # an axis is logarithmic if its largest value is at least this many times its smallest
TICKS = 8  # an axis has a tick at each value, up to this many
SHOWN = 8  # the most lines of one clock in a figure
BARS = 16  # the most names in a figure of bars
FITS = 1.5  # Amdahl's law is drawn if it is within this factor of all values; it cannot describe values that fall
BELOW = 1.5  # a cell without a value is marked this factor beyond the worst value

Choose = Callable[[Sequence[results.Line]], Measure | None]  # a function of `measures`


def numbers(table: Table) -> list[str]:
    """Return the numeric settings that a sweep varies, or that are the only difference between some cells."""
    return [sweep.setting for sweep in find_sweeps(table) if sweep.is_varied]


def result_over(table: Table, name: str) -> go.Figure | None:
    """Plot the ranked time against one of `numbers`; if no run reached the target, plot the target's final metric."""
    sweep = next((each for each in find_sweeps(table) if each.setting == name), None)
    return draw_sweep(table, sweep, measure_result) if sweep else None


def draw_sweep(table: Table, sweep: Sweep, choose: Choose) -> go.Figure | None:
    """Plot a quantity over a sweep of a table; None if no cell has the quantity."""
    measure = choose([point.line for point in sweep.points])
    if measure is None or not any(measure.read(point.line) for point in sweep.points):
        return None
    most = SHOWN if sweep.is_varied else BARS
    of_row = colours(table)
    pairs = _choose_pairs(sweep.series, most)
    shown = [each for each in sweep.series if each.pair in pairs]
    tints = paler([of_row[id(each.first.row)] for each in shown], [each.pair for each in shown])
    looks = [
        {"colour": tint, "symbol": SHAPES[pairs.index(each.pair) % len(SHAPES)]}
        for each, tint in zip(shown, tints, strict=True)
    ]
    draw = _draw_lines if sweep.is_varied else _draw_bars
    omitted = [each.name for each in sweep.series if each.pair not in pairs]
    return note_left_out(
        draw(Sweep(sweep.setting, shown), measure, looks), {f"only {most} fit": omitted} if omitted else {}
    )


def _choose_pairs(series: Sequence[Series], most: int) -> list[str]:
    """Return the names to show, in the order of their ranks: the best of each algorithm, then the second, and so on."""
    pairs: dict[str, list[str]] = {}
    for each in series:
        pairs.setdefault(each.first.options[0], []).append(each.pair)
    turns = {pair: turn for own in pairs.values() for turn, pair in enumerate(dict.fromkeys(own))}
    ranked = list(dict.fromkeys(each.pair for each in series))
    chosen = set(sorted(ranked, key=turns.__getitem__)[:most])
    return [pair for pair in ranked if pair in chosen]


def _draw_bars(sweep: Sweep, measure: Measure, looks: Sequence[dict[str, Any]]) -> go.Figure:
    found = []
    for series, look in zip(sweep.series, looks, strict=True):
        line = series.first.line
        if reading := measure.read(line):
            label = f"{_format_number(reading.mean)}{measure.axis.suffix}{reading.marks}"
            found.append(Bar(series.pair, series.kind, *reading[:3], look["colour"], label))
        else:
            found.append(Bar(series.pair, series.kind, 0, 0, 0, look["colour"], _describe_failure(line)))
    return paired(found, replace(measure.axis, log=False), measure.title, measure.baseline)


def _draw_lines(sweep: Sweep, measure: Measure, looks: Sequence[dict[str, Any]]) -> go.Figure:
    values = sweep.values
    is_wide = values[0] > 0 and (values[-1] >= SPAN * values[0] or sweep.setting == WORKERS)
    x = Axis(sweep.word, log=is_wide, ticks=values if len(values) <= TICKS else ())
    readings = {point: found for point in sweep.points if (found := measure.read(point.line))}
    edge = _find_edge(measure, [*readings.values()])
    ends = [values[0], values[-1]]
    guides = [Line(ends, [measure.baseline] * 2, "baseline", INK, width=1)] if measure.baseline else []
    drawn: list[Line] = []
    for number, (series, look) in enumerate(zip(sweep.series, looks, strict=True)):
        known = {place: readings[point] for place, point in series.points.items() if point in readings}
        if measure.scales and sweep.setting == WORKERS and number == 0:
            guides += _draw_laws(known, measure, ends, look["colour"])
        guides += _draw_formula(series, measure, look["colour"])
        drawn += _draw_series(series, known, ends, look)
        failures = {place: _describe_failure(each.line) for place, each in series.points.items() if place not in known}
        if failed := {place: words for place, words in failures.items() if words and place is not None}:
            crosses = Line([*failed], [edge] * len(failed), series.name, look["colour"], "", "cross", group=series.name)
            labels = [*failed.values()]
            drawn.append(replace(crosses, hover=labels, labels=labels if len(values) <= TICKS else ()))
    marks = "".join(reading.marks for reading in readings.values())
    meanings = {"*": "* target missed" if sweep.points[0].line.key == TARGET else "* no target", "!": "! disturbed"}
    meanings["?"] = "? doubtful"
    keys = [Line((), (), meaning, "#FFFFFF") for mark, meaning in meanings.items() if mark in marks]
    figure = lines([*drawn, *guides, *keys], x, measure.axis, f"{measure.title} over {sweep.word}")
    return figure.update_traces(textfont_size=FONT_SIZE + 2, selector={"mode": "lines+markers+text"})


def _draw_series(
    series: Series, known: dict[Any, Reading], ends: Sequence[float], look: dict[str, Any]
) -> Iterator[Line]:
    """Yield the line of a series, with bars from its lowest to its highest runs; nothing if it has no value."""
    if not known:
        return
    is_real = series.kind == "real"
    if series.is_constant:
        known = dict.fromkeys(ends, known[None])
    means, low, high, marks = zip(*known.values(), strict=True)
    yield Line(
        [*known],
        means,
        series.name,
        stroke="solid" if is_real else "dash",
        marks="" if series.is_constant else "filled" if is_real else "hollow",
        low=low if low != high else (),
        high=high if low != high else (),
        bars=not series.is_constant,
        labels=marks if any(marks) else (),
        group=series.name,
        **look,
    )


def _draw_laws(known: dict[Any, Reading], measure: Measure, ends: Sequence[float], colour: str) -> Iterator[Line]:
    """Yield the ideal line over workers, and Amdahl's law as fitted to the values of the leading series."""
    held = {count: reading.mean for count, reading in known.items() if "*" not in reading.marks}
    if measure.baseline or held:
        of_one = measure.baseline or held[min(held)] / min(held)
        yield Line(ends, [of_one * end for end in ends], "ideal", GREY, "dot", width=1, is_guide=True)
    law = amdahl([*held], [*held.values()])
    if law and law.contention < 1 and law.is_close([*held], [*held.values()], FITS):
        counts = np.geomspace(min(held), ends[1], 30)
        hover = [f"{law.contention:.1%} of the work is serial"] * len(counts)
        yield Line(
            counts, [law.speedup(count) for count in counts], "Amdahl's law", colour, "dot", width=1, hover=hover
        )


def _draw_formula(series: Series, measure: Measure, colour: str) -> Iterator[Line]:
    """Yield the line of the values that a closed form gives for a series, if there is one."""
    read = measure.read_formula
    if read and not series.is_constant:
        known = {place: found.mean for place, point in series.points.items() if (found := read(point.line))}
        if known:
            yield Line([*known], [*known.values()], "closed form", colour, "dot", width=1, group="closed form")


def _find_edge(measure: Measure, readings: Sequence[Reading]) -> float:
    """Return the height of the crosses for cells without a value, which is beyond the worst value."""
    if measure.baseline is None and not measure.scales:  # less is better
        return BELOW * max((each.high for each in readings), default=1.0)
    lowest = min((each.low for each in readings), default=1.0)
    return min(lowest, measure.baseline or lowest) / BELOW if measure.axis.log else 0.0


def _describe_failure(line: results.Line) -> str:
    """Return why a cell has no value, if its training is the reason; else ""."""
    if line.cell.has_blown_up:
        return "blew up"
    if line.key != TARGET or line.failed_share < 1:
        return ""
    return "not held" if line.lost else "missed"


def _format_number(number: float) -> str:
    return f"{number:,.0f}" if number >= 100 else format_ratio(number)
