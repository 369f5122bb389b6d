"""All figures of a comparison, in the order of a report, each with a sentence that explains how to read it."""

import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from typing import NamedTuple

import plotly.graph_objects as go

from harness.compare.plots import accuracy, causes, curves, measures, scaling, timelines, tradeoffs, varied
from harness.compare.plots.panels import in_two_columns
from harness.compare.plots.style import mark_timed
from harness.compare.ranking.lines import TARGET
from harness.compare.ranking.rows import Table
from harness.compare.ranking.sweeps import WORKERS, Sweep, find_sweeps
from harness.compare.text.sentences import describe_earlier_rule, rough_sentence
from harness.compare.verdict.undecided import undecided


class Plot(NamedTuple):
    """A kind of figure.

    Args:
        draw: returns the figure of a table, or None if there is no data for it.
        reading: a sentence that explains how to read the figure.
        key: the metric that the figure shows, if the user has asked for one.
        setting: the setting against which the figure plots, if any.
        quantity: what it plots against that setting.
        is_panel: whether the report begins with the figure. It folds the others away.
    """

    draw: Callable[[Table], go.Figure | None]
    reading: str
    key: str = ""
    setting: str = ""
    quantity: str = "result"
    is_panel: bool = False

    @property
    def name(self) -> str:
        """The stem of the figure's file names, such as "loss_over_time"."""
        if self.setting:
            return f"{self.quantity}_over_" + re.sub(r"\W+", "_", self.setting)
        return re.sub(r"\W+", "_", self.key) + "_over_epochs" if self.key else self.draw.__name__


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
        "Means over seeds, each on its own clock; bands reach from the lowest to the highest seed. "
        "Later parts may be cut off.",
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
AT_TARGET = (curves.loss_over_time, scaling.time_speedup, tradeoffs.efficiency_plane, tradeoffs.time_and_bytes)
OVERVIEW = 4  # the most panels of the figure for a paper


def drawn(table: Table) -> Iterator[tuple[Plot, go.Figure]]:
    """Draw every plot for which a table has data, the panels first. Communication primitives have no plots."""
    if table.key:
        yield from draw_plots(table, list_plots(table))


def list_plots(table: Table) -> list[Plot]:
    """Return the plots that a table may have data for, the panels first."""
    first, *others = sweeps = find_sweeps(table)
    found = [_plan_plot(first, name)._replace(is_panel=True) for name in QUANTITIES]
    found += [_plan_plot(sweep, name) for sweep in others for name in OVER_OTHERS]
    for sweep in (each for each in sweeps if each.is_varied):
        draw = partial(varied.draw_sweep, sweep=sweep, choose=measures.measure_result)
        found.append(Plot(draw, OVER_SETTING, setting=sweep.setting))
    found += [*PLOTS, *(Plot(partial(curves.metric_over_epochs, key=key), MEANS, key) for key in table.metrics)]
    return sorted(found, key=lambda plot: not plot.is_panel)


def _plan_plot(sweep: Sweep, quantity: str) -> Plot:
    choose, reading = QUANTITIES[quantity]
    setting = "workers" if sweep.setting == WORKERS else sweep.setting
    return Plot(partial(varied.draw_sweep, sweep=sweep, choose=choose), reading, setting=setting, quantity=quantity)


def overview(figures: Mapping[str, go.Figure]) -> go.Figure:
    """Return the first panels as one figure, given a table's figures by name in the order of `drawn`."""
    return in_two_columns(*[*figures.values()][:OVERVIEW])


def draw_plots(table: Table, plots: Sequence[Plot]) -> Iterator[tuple[Plot, go.Figure]]:
    """Draw those of some plots for which a table has data, with the table's caveats in their readings."""
    doubts = _doubts(table)
    for plot in plots:
        if figure := plot.draw(table):
            if large := table.first_run.timed_as:
                mark_timed(figure, large)
            is_affected = (plot.setting and plot.quantity in ("result", "speedup")) or plot.draw in AT_TARGET
            yield (
                plot._replace(reading=plot.reading + _explain_marks(figure) + doubts * bool(is_affected)),
                figure,
            )


def _explain_marks(figure: go.Figure) -> str:
    """Return what the marks at a figure's points or bars mean."""
    labels = [label for trace in figure.data for label in trace.text or ()]
    labels += [note.text for note in figure.layout.annotations]
    return "".join(meaning for mark, meaning in MARKS.items() if any(mark in label[-len(MARKS) :] for label in labels))


def _doubts(table: Table) -> str:
    """Return a caption's caveats about times to the target, since a figure may be printed without its table."""
    found = ""
    if table.key == TARGET and any(undecided(table.on(kind)) for kind in ("real", "simulated")):
        found += " The winner is undecided: some runs stopped before the leader reached the target."
    if rough := rough_sentence(table):
        found += f" Rough: {rough.partition(':')[0]}."
    if describe_earlier_rule(table):
        found += " Some times are those that an earlier release recorded, by its own rule."
    return found
