"""Draws a quantity over the setting that a sweep varies: as lines over a number, or as bars if no number varies.

Methods are compared only within a panel. So each value of the other conditions gets a panel, and so does each value of
a further setting if the lines would be too many.
"""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from itertools import chain
from typing import Any

import numpy as np
import plotly.graph_objects as go

from harness.compare.plots import captions, facets
from harness.compare.plots.bars import Bar, draw_paired_bars
from harness.compare.plots.lines import Line, Plan, draw_ideal, is_spread, plan_lines
from harness.compare.plots.looks import choose_shape, order_by_settings
from harness.compare.plots.measures import Measure, Reading
from harness.compare.plots.panels import join_facets
from harness.compare.plots.scaling import FITS
from harness.compare.plots.selection import note_left_out
from harness.compare.plots.style import FONT_SIZE, INK, PlotAxis
from harness.compare.ranking.laws import amdahl
from harness.compare.ranking.lines import TARGET, RankedLine
from harness.compare.ranking.rows import RankingTable
from harness.compare.ranking.sweeps import Series, Sweep, find_sweeps
from harness.compare.reading.labels import drop_unit, format_value
from harness.compare.reading.settings import WORKERS
from harness.records.colours import shade_variants
from harness.terminal.numbers import format_ratio

SPAN = 4  # an axis is logarithmic if its largest value is at least this many times its smallest
TICKS = 8  # an axis has a tick at each value, up to this many
SHOWN = 8  # the most lines of one clock in a panel
BARS = 16  # the most names in a panel of bars
AMDAHL = "Amdahl's law"
FORMULA = "closed form"
BELOW = 1.5  # a cell without a value is marked this factor beyond the worst value

Choose = Callable[[Sequence[RankedLine]], Measure | None]  # a function of `measures`
Styles = dict[str, dict[str, Any]]  # the colour and the symbol by `Series.pair`, the name that twin series share


def numbers(table: RankingTable) -> list[str]:
    """Return the numeric settings that a sweep varies, or that are the only difference between some cells."""
    return [sweep.setting for sweep in find_sweeps(table) if sweep.is_varied]


def draw_sweep(table: RankingTable, sweep: Sweep, choose: Choose) -> go.Figure | None:
    """Plot a quantity over a sweep; None if no cell has the quantity. Every `Plot.draw` is passed the table."""
    measure = choose(sweep.lines)
    if measure is None or not any(map(measure.read, sweep.lines)):
        return None
    most = SHOWN if sweep.is_varied else BARS
    panels = _split_sweep(sweep, most)
    left_out = {}
    if len(panels) > facets.MOST:
        left_out[f"only {facets.MOST} panels fit"] = list(panels)[facets.MOST :]
    shown: dict[str, list[Series]] = {}
    for heading, part in list(panels.items())[: facets.MOST]:
        pairs = _choose_pairs(part.series, most)
        shown[heading] = [series for series in part.series if series.pair in pairs]
        for series in part.series:
            if series.pair not in pairs:
                left_out.setdefault(f"only {most} fit", []).append(", ".join(filter(None, (series.name, heading))))
    styles = _choose_styles(sweep, list(chain.from_iterable(shown.values())))
    cells = [line.cell for line, _ in _read_shown_cells(shown, measure)]
    if sweep.is_varied:
        title = f"{measure.title} over {sweep.word}"
        plans = _draw_lines(sweep, shown, measure, styles, title)
    else:
        title = measure.title
        plans = _draw_bars(shown, measure, styles, title)
    figure = go.Figure(plans[0]) if len(plans) == 1 else join_facets(plans, title)
    captions.add_caption(figure, captions.write_caption("point" if sweep.is_varied else "bar", measure.meaning, cells))
    return note_left_out(figure, left_out)


def _read_shown_cells(panels: dict[str, list[Series]], measure: Measure) -> list[tuple[RankedLine, Reading]]:
    """Return the cells of all panels that have a value, each with that value."""
    readings = []
    for series in chain.from_iterable(panels.values()):
        for line in series.lines.values():
            reading = measure.read(line)
            if reading:
                readings.append((line, reading))
    return readings


def _explain_marks(readings: Sequence[tuple[RankedLine, Reading]], measure: Measure) -> list[str]:
    """Return the remarks of a legend on what the marks of some values mean."""
    remarks = set()
    for line, reading in readings:
        if "*" in reading.marks:
            is_common = measure.baseline and line.common_speedups
            remarks.add("* at the best common value" if is_common else "* without runs that missed")
        remarks.update(remark for remark in (captions.DISTURBED, "? doubtful timings") if remark[0] in reading.marks)
    return sorted(remarks)


def _split_sweep(sweep: Sweep, most: int) -> dict[str, Sweep]:
    """Return the panels by their titles. A single panel has the title ""."""
    design = sweep.design
    axis_factors = [sweep.setting] if sweep.is_varied else []
    conditions = [factor for factor in design.condition_factors if factor not in axis_factors]
    methods = {design.name_method(line.cell, without=axis_factors) for line in sweep.lines}
    fixed = []  # the factors that have one value within each panel
    if len(methods) > 1 and _count_pairs(sweep) >= len(methods) + 2:  # otherwise hardly a method has two conditions
        fixed = conditions
    further_factors = [factor for factor in design.factors if factor not in (*axis_factors, *fixed, "algorithm")]
    further_factors.sort(key=lambda factor: design.frame[factor].nunique())
    while True:  # split by one more factor, that with the fewest values, until the lines fit
        panels = {}
        for facet in facets.split_rows(sweep.rows, design, fixed):
            panels[facet.title] = replace(sweep, rows=facet.rows, fixed=fixed, is_along_setting=sweep.is_varied)
        if max(map(_count_pairs, panels.values())) <= most or not further_factors or _has_single_cells(panels):
            return panels if len(panels) > 1 else {"": sweep}
        fixed = [*fixed, further_factors.pop(0)]


def _has_single_cells(panels: dict[str, Sweep]) -> bool:
    """Return whether no line joins two cells, as with a sweeper's trials, so that panels would have one point each."""
    return all(panel.is_varied and len(panel.series) == len(panel.lines) for panel in panels.values())


def _count_pairs(sweep: Sweep) -> int:
    return len({series.pair for series in sweep.series})


def _choose_pairs(all_series: Sequence[Series], most: int) -> set[str]:
    """Return the names to show: the best of each algorithm, then the second of each, and so on."""
    pairs_by_option: dict[str, list[str]] = {}
    turns: dict[str, int] = {}
    for series in all_series:
        earlier = pairs_by_option.setdefault(series.best.cell.option, [])
        if series.pair not in turns:
            turns[series.pair] = len(earlier)
            earlier.append(series.pair)
    return set(sorted(turns, key=turns.__getitem__)[:most])


def _choose_styles(sweep: Sweep, shown: Sequence[Series]) -> Styles:
    """Give each pair a shade of its algorithm's colour, and a shape of its own."""
    ordered = sorted(shown, key=lambda series: order_by_settings(next(iter(series.lines.values())).cell, sweep.design))
    shades = shade_variants([(series.best.cell.option, series.pair) for series in ordered])
    pairs = dict.fromkeys(series.pair for series in ordered)
    return {pair: {"colour": shades[pair], "symbol": choose_shape(number)} for number, pair in enumerate(pairs)}


def _draw_bars(panels: dict[str, list[Series]], measure: Measure, styles: Styles, title: str) -> list[Plan]:
    """Return a figure of bars for each panel."""
    has_real = any(series.kind == "real" for series in chain.from_iterable(panels.values()))
    axis = replace(measure.axis, log=False)
    readings = _read_shown_cells(panels, measure)
    cells = [line.cell for line, _ in readings]
    remarks = _explain_marks(readings, measure)
    if any(is_spread(reading.low, reading.high) for _, reading in readings):
        remarks.append(f"error bars: range of {captions.name_samples(cells)}")
    if any(reading.interval and len(line.cell.runs) == 1 for line, reading in readings):
        remarks.append("error bars: noise of one run")
    baseline = captions.name_baseline(cells)
    plans = []
    for heading, shown in panels.items():
        bars = [_make_bar(series, measure, styles[series.pair]["colour"]) for series in shown]
        figure = draw_paired_bars(bars, axis, heading or title, measure.baseline, has_real, baseline, remarks)
        plans.append(figure.to_plotly_json())
    return plans


def _make_bar(series: Series, measure: Measure, colour: str) -> Bar:
    reading = measure.read(series.best)
    if reading is None:
        return Bar(series.pair, series.kind, 0, 0, 0, colour, _describe_failure(series.best))
    label = " ".join([f"{_format_number(reading.mean)}{measure.axis.suffix}", *reading.marks])
    ends = reading.interval if reading.interval and len(series.best.cell.runs) == 1 else reading  # of the error bar
    return Bar(series.pair, series.kind, reading.mean, ends.low, ends.high, colour, label)


def _draw_lines(
    sweep: Sweep, panels: dict[str, list[Series]], measure: Measure, styles: Styles, title: str
) -> list[Plan]:
    """Return a figure for each panel. All figures have the same axes."""
    readings = _read_shown_cells(panels, measure)
    cells = [line.cell for line, _ in readings]
    edge = _find_edge(measure, [reading for _, reading in readings])
    baseline = captions.name_baseline(cells)
    drawn = {heading: _list_lines(sweep, shown, measure, styles, edge, baseline) for heading, shown in panels.items()}
    all_lines = list(chain.from_iterable(drawn.values()))
    y = facets.share_axis(measure.axis, all_lines)
    remarks = [*_explain_marks(readings, measure), *captions.explain_spread(all_lines, cells)]
    if any(line.marks == "cross" for line in all_lines):
        remarks.append("\N{MULTIPLICATION SIGN} failed, no value")
    plans = []
    for heading, panel in drawn.items():
        plans.append(plan_lines(panel, _make_axis(sweep), y, heading or title, remarks=remarks))
    return plans


def _make_axis(sweep: Sweep) -> PlotAxis:
    """Return the axis of the swept setting. Times, sizes and bandwidths have their units at the ticks."""
    values = sweep.values
    is_wide = values[0] > 0 and (values[-1] >= SPAN * values[0] or sweep.setting == WORKERS)
    if drop_unit(sweep.setting) == sweep.setting:
        return PlotAxis(sweep.word, log=is_wide, ticks=values if len(values) <= TICKS else ())
    ticks = {value: format_value(sweep.setting, value) for value in values[:: 1 + len(values) // (TICKS + 1)]}
    return PlotAxis(sweep.word, log=is_wide, ticks=ticks, slanted=len(ticks) > 2)


def _list_lines(
    sweep: Sweep, shown: Sequence[Series], measure: Measure, styles: Styles, edge: float, baseline: str
) -> list[Line]:
    """Return the lines of a panel: the series, crosses at the height `edge` for cells that failed, and guides."""
    ends = [sweep.values[0], sweep.values[-1]]
    has_real = any(line.cell.kind == "real" for line in sweep.lines)
    drawn: list[Line] = []
    guides = [Line(ends, [measure.baseline] * 2, baseline, INK, width=1)] if measure.baseline else []
    for series in shown:
        style = styles[series.pair]
        readings = {}
        failures = {}
        for place, line in series.lines.items():
            reading = measure.read(line)
            if reading:
                readings[place] = reading
            elif place is not None and _describe_failure(line):
                failures[place] = _describe_failure(line)
        if measure.scales and sweep.setting == WORKERS and series is shown[0]:
            guides += _draw_laws(readings, measure, ends, style["colour"])
        guides += _draw_formula(series, measure, style["colour"])
        if readings:
            drawn.append(_draw_series(series, readings, ends, style, is_dashed=has_real and series.kind != "real"))
        if failures:
            words = list(failures.values())
            crosses = Line(list(failures), [edge] * len(words), series.name, style["colour"], "", "cross", hover=words)
            drawn.append(replace(crosses, group=series.name, labels=words if len(sweep.values) <= TICKS else ()))
    return [*drawn, *guides]


def _draw_series(
    series: Series, readings: dict[Any, Reading], ends: Sequence[float], style: dict[str, Any], is_dashed: bool
) -> Line:
    """Return the line of a series, with bars from its lowest to its highest runs."""
    if series.is_constant:
        readings = dict.fromkeys(ends, readings[None])
    means, low, high, marks, _ = zip(*readings.values(), strict=True)
    line = Line(list(readings), means, series.name, group=series.name, labels=marks if any(marks) else (), **style)
    line = replace(line, label_size=FONT_SIZE + 2)  # a mark such as * is tiny at the usual size
    if low != high:
        line = replace(line, low=low, high=high)
    if not series.is_constant:
        line = replace(line, marks="hollow" if is_dashed else "filled", bars=True)
    return replace(line, stroke="dash") if is_dashed else line


def _draw_laws(readings: dict[Any, Reading], measure: Measure, ends: Sequence[float], colour: str) -> Iterator[Line]:
    """Yield the ideal line over workers, and Amdahl's law as fitted to the throughput of the leading series."""
    held_means = {count: reading.mean for count, reading in readings.items() if "*" not in reading.marks}
    if measure.baseline or held_means:
        per_worker = measure.baseline or held_means[min(held_means)] / min(held_means)
        yield draw_ideal(ends, [per_worker * end for end in ends])
    if not measure.is_throughput:
        return
    law = amdahl(list(held_means), list(held_means.values()))
    if law and law.contention < 1 and law.is_close(list(held_means), list(held_means.values()), FITS):
        counts = np.geomspace(min(held_means), ends[1], 30)
        hover = [f"{law.contention:.1%} of the work is serial"] * len(counts)
        yield Line(counts, [law.speedup(count) for count in counts], AMDAHL, colour, "dot", width=1, hover=hover)


def _draw_formula(series: Series, measure: Measure, colour: str) -> Iterator[Line]:
    """Yield the line of the values that a closed form gives for a series, if there is one."""
    read = measure.read_formula
    if read and not series.is_constant:
        readings = {place: read(line) for place, line in series.lines.items()}
        means = {place: reading.mean for place, reading in readings.items() if reading}
        if means:
            yield Line(list(means), list(means.values()), FORMULA, colour, "dot", width=1, group=FORMULA)


def _find_edge(measure: Measure, readings: Sequence[Reading]) -> float:
    """Return the height of the crosses for cells without a value, which is beyond the worst value."""
    if measure.baseline is None and not measure.scales:  # less is better
        return BELOW * max((reading.high for reading in readings), default=1.0)
    lowest = min((reading.low for reading in readings), default=1.0)
    return min(lowest, measure.baseline or lowest) / BELOW if measure.axis.log else 0.0


def _describe_failure(line: RankedLine) -> str:
    """Return why a cell has no value, if its training is the reason; else ""."""
    if line.cell.has_blown_up:
        return "blew up"
    if line.key != TARGET or line.failed_share < 1:
        return ""
    return "not held" if line.lost else "missed"


def _format_number(number: float) -> str:
    return f"{number:,.0f}" if number >= 100 else format_ratio(number)
