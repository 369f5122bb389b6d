"""All figures of a comparison, in the order of a report, each with a sentence that explains how to read it."""

import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from typing import NamedTuple

import plotly.graph_objects as go

from harness.compare.plots import accuracy, causes, curves, efficiency, scaling, timelines, tradeoffs, varied
from harness.compare.plots.lines import Line, lines, note
from harness.compare.plots.panels import in_two_columns
from harness.compare.plots.style import Axis, mark_timed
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
        absent: for a panel of the overview, its title and the sentence that stands in its place if there is no data.
    """

    draw: Callable[[Table], go.Figure | None]
    reading: str
    key: str = ""
    setting: str = ""
    absent: tuple[str, str] = ("", "")

    @property
    def name(self) -> str:
        """The stem of the figure's file names, such as "loss_over_time"."""
        if self.setting:
            return "result_over_" + re.sub(r"\W+", "_", self.setting)
        return re.sub(r"\W+", "_", self.key) + "_over_epochs" if self.key else self.draw.__name__


PANELS = (  # every report begins with these
    Plot(
        efficiency.speedup_over_workers,
        "The baseline's time to the target / the run's; bars reach from the lowest to the highest seed. "
        "Without that time (*), it is taken at the best value that both reached.",
        absent=("Speedup over workers", "No run has a baseline."),
    ),
    Plot(
        efficiency.statistical_efficiency_over_workers,
        "The baseline's samples to the target / the run's: below 1, the run learns less from a sample.",
        absent=("Statistical efficiency over workers", "No run has a baseline's curve to compare with."),
    ),
    Plot(
        curves.loss_over_time,
        "Means over seeds, each on its own clock; bands reach from the lowest to the highest seed. "
        "Later parts may be cut off.",
        absent=("Loss over run time", "No run has a curve."),
    ),
    Plot(
        accuracy.predicted_and_measured,
        "Above the line the real run takes less time than the simulated one. Numbers are workers; ! is disturbed.",
        absent=("Simulated against real time", "No run has a twin; hardware=cpu,sim_here runs both."),
    ),
)
PLOTS = (
    *PANELS,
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
    "A line joins runs that differ in this setting alone; if its best point is at an end, try further values. "
    "A cross shows how long a run lasted that missed the target."
)
AT_TARGET = (
    efficiency.speedup_over_workers,
    curves.loss_over_time,
    scaling.time_speedup,
    tradeoffs.efficiency_plane,
    tradeoffs.time_and_bytes,
)


def drawn(table: Table) -> Iterator[tuple[Plot, go.Figure]]:
    """Draw every plot for which a table has data, the `PANELS` first. Communication primitives have no plots."""
    if not table.key:
        return
    chosen = [Plot(partial(curves.metric_over_epochs, key=key), MEANS, key) for key in table.metrics]
    swept = [Plot(partial(varied.result_over, name=name), OVER_SETTING, setting=name) for name in varied.numbers(table)]
    yield from draw_plots(table, (*PANELS, *swept, *PLOTS[len(PANELS) :], *chosen))


def overview(figures: Mapping[str, go.Figure]) -> go.Figure:
    """Return the `PANELS` that have data as one figure, given a table's figures by name. If none has, each says why."""
    panels = [figures[plot.name] for plot in PANELS if plot.name in figures]
    return in_two_columns(*(panels or [_empty_panel(*plot.absent) for plot in PANELS]))


def _empty_panel(title: str, reason: str) -> go.Figure:
    figure = lines([Line((), ())], Axis(limits=(0, 1)), Axis(limits=(0, 1)), title)
    note(figure, 0, 0.9, reason)
    return figure.update_xaxes(visible=False).update_yaxes(visible=False)


def draw_plots(table: Table, plots: Sequence[Plot]) -> Iterator[tuple[Plot, go.Figure]]:
    """Draw those of some plots for which a table has data, with the table's caveats in their readings."""
    doubts = _doubts(table)
    for plot in plots:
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
