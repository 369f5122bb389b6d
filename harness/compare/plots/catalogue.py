"""All figures of a comparison, in the order of a report, each with its caption."""

import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from typing import NamedTuple

import plotly.graph_objects as go

from harness.compare.plots import (
    accuracy,
    causes,
    curves,
    measures,
    ratio_curves,
    scaling,
    timelines,
    tradeoffs,
    varied,
    winners,
)
from harness.compare.plots.captions import add_doubts, get_caption
from harness.compare.plots.panels import can_share_legend, has_panels, join_in_two_columns
from harness.compare.plots.style import mark_timed
from harness.compare.ranking.lines import TARGET, RankedLine
from harness.compare.ranking.rows import RankingTable
from harness.compare.ranking.sweeps import Sweep, find_sweeps
from harness.compare.reading.settings import WORKERS
from harness.compare.text.sentences import rough_sentence
from harness.compare.verdict.contests import KINDS, list_races
from harness.target import EARLIER_RULE


class Plot(NamedTuple):
    """A kind of figure.

    Args:
        draw: returns the figure of a table, or None if there is no data for it.
        reading: the caption of the figure, which `draw_plots` fills in.
        key: the metric that the figure shows, if the user has asked for one.
        setting: the setting against which the figure plots, if any.
        quantity: what it plots against that setting.
        is_panel: whether the figure comes early among those of a table, and is in the report of a tuning.
        over: the x axis of the curve of `key`, one of `curves.OVER`.
    """

    draw: Callable[[RankingTable], go.Figure | None]
    reading: str = ""
    key: str = ""
    setting: str = ""
    quantity: str = "result"
    is_panel: bool = False
    over: str = "epochs"

    @property
    def name(self) -> str:
        """The stem of the figure's file names, such as "loss_over_time"."""
        if self.setting:
            return re.sub(r"\W+", "_", f"{self.quantity}_over_{self.setting}")
        if self.key:
            return re.sub(r"\W+", "_", f"{self.key}_over_{self.over}")
        return self.draw.__name__


QUANTITIES: dict[str, varied.Choose] = {  # the first panels, each over the swept setting
    "speedup": measures.measure_speedup,
    "throughput": measures.measure_throughput,
    "statistical_efficiency": measures.measure_efficiency,
    "memory": measures.measure_memory,
    "idle_time": partial(measures.measure_share, activity="idle", title="Idle time"),
    "communication": partial(measures.measure_share, activity="comm", title="Communication"),
    "staleness": measures.measure_staleness,
}
OVER_OTHERS = ("speedup", "statistical_efficiency")  # these are also drawn over the further settings of a sweep
PLOTS = (
    Plot(curves.loss_over_time, is_panel=True),
    Plot(accuracy.predicted_and_measured, is_panel=True),
    Plot(ratio_curves.speedup_over_loss, is_panel=True),
    Plot(ratio_curves.statistical_efficiency_over_loss, is_panel=True),
    Plot(curves.loss_over_epochs),
    Plot(curves.loss_over_updates),
    Plot(scaling.throughput_speedup),
    Plot(scaling.time_speedup),
    Plot(scaling.parallel_efficiency),
    Plot(tradeoffs.efficiency_plane),
    Plot(causes.time_shares),
    Plot(causes.bytes_per_update),
    Plot(tradeoffs.time_and_bytes),
    Plot(causes.staleness),
    Plot(causes.cumulative_staleness),
    Plot(causes.update_times),
    Plot(accuracy.error_over_workers),
    Plot(timelines.first_steps),
)
WINNERS = Plot(winners.winners, is_panel=True)
OVER_BYTES = Plot(curves.loss_over_bytes)
AT_TARGET = (  # these figures show times to the target, so they get the caveats about such times
    winners.winners,
    curves.loss_over_time,
    scaling.time_speedup,
    tradeoffs.efficiency_plane,
    tradeoffs.time_and_bytes,
)
AGAINST_BASELINE = (winners.winners, scaling.time_speedup, tradeoffs.efficiency_plane)  # these show speedups too
OVERVIEW = 4  # the most panels of the figure for a paper


def drawn(table: RankingTable) -> Iterator[tuple[Plot, go.Figure]]:
    """Draw every plot for which a table has data, the panels first. Communication primitives have no plots."""
    if table.key:
        yield from draw_plots(table, list_plots(table))


def list_plots(table: RankingTable) -> list[Plot]:
    """Return the plots that a table may have data for, the panels first."""
    sweeps = find_sweeps(table)  # each is a setting that can be an x axis, with its rows
    plots = [_plan_plot(sweeps[0], quantity)._replace(is_panel=True) for quantity in QUANTITIES]
    plots.append(WINNERS)
    for sweep in sweeps[1:]:
        plots += [_plan_plot(sweep, quantity) for quantity in OVER_OTHERS]
    for sweep in sweeps:
        if sweep.is_varied:
            draw = partial(varied.draw_sweep, sweep=sweep, choose=measures.measure_result)
            plots.append(Plot(draw, setting=sweep.setting))
    plots += [*PLOTS, OVER_BYTES]
    for key in table.metrics:
        plots += _plan_metric(table, sweeps, key)
    return sorted(plots, key=lambda plot: not plot.is_panel)


def _plan_plot(sweep: Sweep, quantity: str) -> Plot:
    draw = partial(varied.draw_sweep, sweep=sweep, choose=QUANTITIES[quantity])
    return Plot(draw, setting=_name_setting(sweep), quantity=quantity)


def _plan_metric(table: RankingTable, sweeps: Sequence[Sweep], key: str) -> list[Plot]:
    """Return the plots of a metric that the user has asked for: its curves, and its final value over each sweep."""
    plots = [Plot(partial(curves.metric_over_epochs, key=key), key=key, is_panel=True)]
    axes = ["time", "bytes"]
    if table.period != "step":  # a script's first curve is over its steps already
        axes.append("rounds" if curves.has_rounds(table) else "updates")
    for over in axes:
        plots.append(Plot(partial(curves.draw_curves, over=over, key=key), key=key, is_panel=True, over=over))
    for sweep in sweeps:
        if sweep.is_varied or sweep is sweeps[0]:
            draw = partial(varied.draw_sweep, sweep=sweep, choose=partial(measures.measure_final_value, key=key))
            plots.append(Plot(draw, key=key, setting=_name_setting(sweep), quantity=f"final_{key}", is_panel=True))
    return plots


def _name_setting(sweep: Sweep) -> str:
    return "workers" if sweep.setting == WORKERS else sweep.setting


def choose_overview(figures: Mapping[str, go.Figure]) -> list[str]:
    """Return the names of the figures that make the overview, given a table's figures in the order of `drawn`.

    If the first figure has panels of its own, it is the overview. A figure whose legend would repeat the algorithms of
    the others under further names is left out.
    """
    first, *others = figures
    if has_panels(figures[first]):
        return [first]
    fitting = []
    for name in others:
        has_usual_width = figures[name].layout.width is None
        if name != WINNERS.name and not has_panels(figures[name]) and has_usual_width:
            fitting.append(name)
    panel_names = [first]
    for name in fitting[: OVERVIEW - 1]:
        if all(can_share_legend(figures[earlier], figures[name]) for earlier in panel_names):
            panel_names.append(name)
    return panel_names


def overview(figures: Mapping[str, go.Figure]) -> go.Figure:
    """Return the figures of `choose_overview` as one."""
    panels = [figures[name] for name in choose_overview(figures)]
    if has_panels(panels[0]):
        return panels[0]
    return join_in_two_columns(*panels)


def draw_plots(table: RankingTable, plots: Sequence[Plot]) -> Iterator[tuple[Plot, go.Figure]]:
    """Yield each plot for which a table has data, with its figure. The plot's `reading` is then its caption."""
    too_short_caveat = _describe_races(table)
    for plot in plots:
        figure = plot.draw(table)
        if figure is None:
            continue
        if table.first_run.timed_as:
            mark_timed(figure, table.first_run.timed_as)
        doubts = []
        is_sweep_of_times = plot.setting and plot.quantity in ("result", "speedup")
        if is_sweep_of_times or plot.draw in AT_TARGET:
            doubts.append(too_short_caveat)
            if plot.draw is not curves.loss_over_time:  # curves do not depend on how a time to the target is found
                is_speedup = plot.quantity == "speedup" or plot.draw in AGAINST_BASELINE
                doubts += _describe_doubts(table, is_speedup)
        add_doubts(figure, list(filter(None, doubts)))
        yield plot._replace(reading=get_caption(figure)), figure


def _describe_races(table: RankingTable) -> str:
    """Return a caveat if some runs were too short to have lost; else ""."""
    if table.key == TARGET and any(list_races(table, kind) for kind in KINDS):
        return "Some runs stopped before the leader reached the target, so they have not lost."
    return ""


def _describe_doubts(table: RankingTable, is_speedup: bool) -> list[str]:
    """Return a figure's caveats about times to the target, since it may be printed without its table."""
    caveats = []
    rough, _, _advice = rough_sentence(table).partition(":")  # about times that lie between distant evaluations
    if rough:
        caveats.append(f"Rough: {rough.replace(' (~)', '')}.")  # the table marks them with ~, but a figure does not
    if any(map(_rests_on_earlier_rule, table.lines)):
        caveats.append("Some times are those that an earlier release recorded, by its own rule.")
    by_current_rule = [line for line in table.lines if not _rests_on_earlier_rule(line)]
    if any(line.has_ended_too_soon for line in by_current_rule):
        caveats.append("A run ended just after its target, so a larger budget may move its time.")
    if is_speedup and any(line.has_baseline_ended_too_soon for line in by_current_rule):
        caveats.append("A baseline ended just after its target, so a larger budget may move the speedups.")
    return caveats


def _rests_on_earlier_rule(line: RankedLine) -> bool:
    """Return whether an earlier release has recorded the time to the target of a cell, or of its baseline."""
    if line.key != TARGET:
        return False
    baselines = [run.baseline for run in line.cell.runs if run.baseline]
    return line.has_earlier_rule or any(baseline.summary.get(EARLIER_RULE) for baseline in baselines)
