"""All figures of a comparison, in the order of a report, each with a sentence that explains how to read it."""

import re
from collections.abc import Callable, Iterator
from functools import partial
from typing import NamedTuple

import plotly.graph_objects as go

from harness.compare.plots import accuracy, causes, curves, scaling, timelines, tradeoffs, varied
from harness.compare.plots.style import mark_timed
from harness.compare.ranking import TARGET, Table
from harness.compare.sentences import rough_sentence
from harness.compare.undecided import undecided


class Plot(NamedTuple):
    """A kind of figure.

    Args:
        draw: returns the figure of a table, or None if there is no data for it.
        reading: a sentence that explains how to read the figure.
        key: the metric that the figure shows, if the user has asked for one.
        setting: the setting against which the result is plotted, if any.
    """

    draw: Callable[[Table], go.Figure | None]
    reading: str
    key: str = ""
    setting: str = ""

    @property
    def name(self) -> str:
        """The stem of the figure's file names, such as "loss_over_time"."""
        if self.setting:
            return "result_over_" + re.sub(r"\W+", "_", self.setting)
        return re.sub(r"\W+", "_", self.key) + "_over_epochs" if self.key else self.draw.__name__


PLOTS = (
    Plot(curves.loss_over_time, "The curve that reaches the target first wins; each is timed by its own clock."),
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
    Plot(accuracy.predicted_and_measured, "Above the line the real run takes less time than predicted."),
    Plot(accuracy.error_over_workers, "Above 0% the prediction is too slow; bands are 95% intervals over seeds."),
    Plot(timelines.first_steps, "Look for simulated steps that last longer than the real ones, or differ in order."),
)


MEANS = "Means over seeds after the same number of samples; bands reach from the lowest to the highest seed."
OVER_SETTING = (
    "A line joins runs that differ in this setting alone; if its best point is at an end, try further values. "
    "A cross shows how long a run lasted that missed the target."
)
AT_TARGET = (curves.loss_over_time, scaling.time_speedup, tradeoffs.efficiency_plane, tradeoffs.time_and_bytes)


def drawn(table: Table) -> Iterator[tuple[Plot, go.Figure]]:
    """Draw every plot for which a table has data. Tables of communication primitives have no plots."""
    if not table.key:
        return
    chosen = [Plot(partial(curves.metric_over_epochs, key=key), MEANS, key) for key in table.metrics]
    swept = [Plot(partial(varied.result_over, name=name), OVER_SETTING, setting=name) for name in varied.numbers(table)]
    doubts = _doubts(table)
    for plot in (*PLOTS[:1], *swept, *PLOTS[1:], *chosen):
        if figure := plot.draw(table):
            if large := table.lines[0].cell.runs[0].timed_as:
                mark_timed(figure, large)
            is_affected = plot.setting or plot.draw in AT_TARGET
            yield (plot._replace(reading=plot.reading + doubts) if is_affected else plot), figure


def _doubts(table: Table) -> str:
    """Return a caption's caveats about times to the target, since a figure may be printed without its table."""
    found = ""
    if table.key == TARGET and any(undecided(table.on(kind)) for kind in ("real", "simulated")):
        found += " The winner is undecided: some runs stopped before the leader reached the target."
    if rough := rough_sentence(table):
        found += f" Rough: {rough.partition(':')[0]}."
    return found
