"""All figures of a comparison, in the order of a report, each with a sentence that explains how to read it."""

import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from typing import NamedTuple

import plotly.graph_objects as go

from harness.compare.plots import accuracy, causes, curves, measures, scaling, timelines, tradeoffs, varied, winners
from harness.compare.plots.panels import has_panels, in_two_columns
from harness.compare.plots.style import mark_timed
from harness.compare.ranking.lines import TARGET
from harness.compare.ranking.rows import Table
from harness.compare.ranking.sweeps import Sweep, find_sweeps
from harness.compare.reading.settings import WORKERS
from harness.compare.text.sentences import describe_earlier_rule, rough_sentence
from harness.compare.verdict.contests import KINDS, list_races


class Plot(NamedTuple):
    """A kind of figure.

    Args:
        draw: returns the figure of a table, or None if there is no data for it.
        reading: a sentence that explains how to read the figure.
        key: the metric that the figure shows, if the user has asked for one.
        setting: the setting against which the figure plots, if any.
        quantity: what it plots against that setting.
        is_panel: whether the report begins with the figure. It folds the others away.
        over: the x axis of the curve of `key`, one of `curves.OVER`.
    """

    draw: Callable[[Table], go.Figure | None]
    reading: str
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


SPREAD = " Error bars reach from the lowest to the highest seed."
QUANTITIES: dict[str, tuple[varied.Choose, str]] = {  # the first panels, each over the swept setting
    "speedup": (
        measures.measure_speedup,
        "The baseline's time to the target / the run's, or without a baseline that time itself." + SPREAD,
    ),
    "throughput": (measures.measure_throughput, "How fast samples are processed, whatever is learned from them."),
    "statistical_efficiency": (
        measures.measure_efficiency,
        "How much is learned from a sample: the baseline's samples to the target / the run's, or the epochs to it.",
    ),
    "memory": (measures.measure_memory, "The memory of the worker that needs the most."),
    "idle_time": (
        partial(measures.measure_share, activity="idle", title="Idle time"),
        "Workers are idle while they wait for a slower one, or for another stage of a pipeline.",
    ),
    "communication": (
        partial(measures.measure_share, activity="comm", title="Communication"),
        "Only communication that does not overlap with computing counts.",
    ),
    "staleness": (measures.measure_staleness, "The updates between reading the weights and applying their gradient."),
}
OVER_OTHERS = ("speedup", "statistical_efficiency")  # these are also drawn over the further settings of a sweep
MARKS = {
    "*": " With *, a seed missed the target, or the value is taken at the best loss that run and baseline both reach.",
    "!": " With !, other programs disturbed the run or its baseline.",
    "?": " With ?, the timings cannot be believed: measure them again.",
}
PLOTS = (
    Plot(
        curves.loss_over_time,
        "Means over seeds, each on its own clock; bands reach from the lowest to the highest seed.",
        is_panel=True,
    ),
    Plot(
        accuracy.predicted_and_measured,
        "Above the line the real run takes less time than the simulated one. Numbers are workers; ! is disturbed.",
        is_panel=True,
    ),
    Plot(
        curves.loss_over_epochs,
        "A curve that improves sooner learns more from the same samples, whatever time they take.",
    ),
    Plot(curves.loss_over_updates, "A curve that improves sooner learns more from each update of the model."),
    Plot(scaling.throughput_speedup, "On the dotted diagonal twice the workers process samples twice as fast."),
    Plot(
        scaling.time_speedup,
        "Sequential time to the target / the run's time to it; drawn where every seed reaches the target.",
    ),
    Plot(scaling.parallel_efficiency, "At 1 parallelism costs nothing; below, workers lose time to each other."),
    Plot(tradeoffs.efficiency_plane, "Right is faster hardware, up is better learning; a dotted line is one speedup."),
    Plot(
        causes.time_shares, "A longer first part means less time lost; on the right is the time of an epoch or a step."
    ),
    Plot(causes.bytes_per_update, "A shorter bar means less traffic on the network; dots are single runs."),
    Plot(tradeoffs.time_and_bytes, "Nearer to the lower left corner is better; on a slow network bytes cost more."),
    Plot(causes.staleness, "The further right, the older are the weights that gradients were computed with."),
    Plot(causes.cumulative_staleness, "The height is the fraction of updates with at most this staleness."),
    Plot(causes.update_times, "A steep curve means even steps; a long tail means stragglers or a busy machine."),
    Plot(accuracy.error_over_workers, "Above 0% the prediction is too slow; bands are 95% intervals over seeds."),
    Plot(timelines.first_steps, "Look for simulated steps that last longer than the real ones, or differ in order."),
)


MEANS = "Means over seeds after the same number of samples; bands reach from the lowest to the highest seed."
OVER_SETTING = (
    "A line joins runs that differ in this setting alone; if its best point is at an end, try further values."
)
FINAL = "Means over seeds of the value at the end of a run." + SPREAD
WINNERS = Plot(
    winners.winners,
    "The factor is the next method's time / the winner's. In a tie, the runs do not show which method is faster.",
    is_panel=True,
)
OVER_BYTES = Plot(curves.loss_over_bytes, "A curve that improves sooner learns more from the same traffic.")
AT_TARGET = (
    winners.winners,
    curves.loss_over_time,
    scaling.time_speedup,
    tradeoffs.efficiency_plane,
    tradeoffs.time_and_bytes,
)
OVERVIEW = 4  # the most panels of the figure for a paper


def drawn(table: Table) -> Iterator[tuple[Plot, go.Figure]]:
    """Draw every plot for which a table has data, the panels first. Communication primitives have no plots."""
    if table.key:
        yield from draw_plots(table, list_plots(table))


def list_plots(table: Table) -> list[Plot]:
    """Return the plots that a table may have data for, the panels first."""
    sweeps = find_sweeps(table)
    plots = [_plan_plot(sweeps[0], quantity)._replace(is_panel=True) for quantity in QUANTITIES]
    plots.append(WINNERS)
    for sweep in sweeps[1:]:
        plots += [_plan_plot(sweep, quantity) for quantity in OVER_OTHERS]
    for sweep in sweeps:
        if sweep.is_varied:
            draw = partial(varied.draw_sweep, sweep=sweep, choose=measures.measure_result)
            plots.append(Plot(draw, OVER_SETTING, setting=sweep.setting))
    plots += [*PLOTS, OVER_BYTES]
    for key in table.metrics:
        plots += _plan_metric(table, sweeps, key)
    return sorted(plots, key=lambda plot: not plot.is_panel)


def _plan_plot(sweep: Sweep, quantity: str) -> Plot:
    choose, reading = QUANTITIES[quantity]
    draw = partial(varied.draw_sweep, sweep=sweep, choose=choose)
    return Plot(draw, reading, setting=_name_setting(sweep), quantity=quantity)


def _plan_metric(table: Table, sweeps: Sequence[Sweep], key: str) -> list[Plot]:
    """Return the plots of a metric that the user has asked for: its curves, and its final value over each sweep."""
    plots = [Plot(partial(curves.metric_over_epochs, key=key), MEANS, key, is_panel=True)]
    axes = ["time", "bytes"]
    if table.period != "step":  # a script's first curve is over its steps already
        axes.append("rounds" if curves.has_rounds(table) else "updates")
    for over in axes:
        plots.append(Plot(partial(curves.draw_curves, over=over, key=key), MEANS, key, is_panel=True, over=over))
    for sweep in sweeps:
        if sweep.is_varied or sweep is sweeps[0]:
            draw = partial(varied.draw_sweep, sweep=sweep, choose=partial(measures.measure_final_value, key=key))
            plots.append(Plot(draw, FINAL, key, _name_setting(sweep), quantity=f"final_{key}", is_panel=True))
    return plots


def _name_setting(sweep: Sweep) -> str:
    return "workers" if sweep.setting == WORKERS else sweep.setting


def overview(figures: Mapping[str, go.Figure]) -> go.Figure:
    """Return the first panels as one figure, given a table's figures by name in the order of `drawn`.

    If the first figure has panels of its own, it is the overview.
    """
    first, *others = figures.values()
    if has_panels(first):
        return first
    fitting = [figure for figure in others if not has_panels(figure) and figure.layout.width is None]
    return in_two_columns(first, *fitting[: OVERVIEW - 1])


def draw_plots(table: Table, plots: Sequence[Plot]) -> Iterator[tuple[Plot, go.Figure]]:
    """Draw those of some plots for which a table has data, with the table's caveats in their readings."""
    doubts = _describe_doubts(table)
    for plot in plots:
        figure = plot.draw(table)
        if figure is None:
            continue
        if table.first_run.timed_as:
            mark_timed(figure, table.first_run.timed_as)
        reading = plot.reading + _explain_marks(figure)
        if (plot.setting and plot.quantity in ("result", "speedup")) or plot.draw in AT_TARGET:
            reading += doubts
        yield plot._replace(reading=reading), figure


def _explain_marks(figure: go.Figure) -> str:
    """Return what the marks at a figure's points or bars mean."""
    labels = [label for trace in figure.data for label in trace.text or ()]
    labels += [note.text for note in figure.layout.annotations]
    return "".join(meaning for mark, meaning in MARKS.items() if any(mark in label[-len(MARKS) :] for label in labels))


def _describe_doubts(table: Table) -> str:
    """Return a caption's caveats about times to the target, since a figure may be printed without its table."""
    caveats = ""
    if table.key == TARGET and any(list_races(table, kind) for kind in KINDS):
        caveats += " The winner is undecided: some runs stopped before the leader reached the target."
    if rough := rough_sentence(table):
        caveats += f" Rough: {rough.partition(':')[0]}."
    if describe_earlier_rule(table):
        caveats += " Some times are those that an earlier release recorded, by its own rule."
    return caveats
