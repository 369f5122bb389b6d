"""All figures of a comparison, in the order of a report, each with its caption.

A caption has three parts: what is drawn, which the drawing function records (`captions.py`); how to read such a figure,
which holds whatever is drawn; and the caveats of the table.
"""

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
from harness.compare.plots.captions import describe_tuning, get_caption
from harness.compare.plots.panels import can_share_legend, has_panels, join_in_two_columns
from harness.compare.plots.style import mark_timed
from harness.compare.ranking.lines import SPEEDUPS, TARGET, Line
from harness.compare.ranking.rows import Table
from harness.compare.ranking.sweeps import Sweep, find_sweeps
from harness.compare.reading.settings import WORKERS
from harness.compare.text.sentences import rough_sentence
from harness.compare.text.winners import map_winners
from harness.compare.verdict.contests import KINDS, list_races
from harness.compare.verdict.duels import THROUGHPUT
from harness.compare.verdict.judge import NOISE, TIED, UNDECIDED, WON
from harness.target import EARLIER_RULE


class Plot(NamedTuple):
    """A kind of figure.

    Args:
        draw: returns the figure of a table, or None if there is no data for it.
        reading: how to read any figure of this kind. `draw_plots` replaces it with the figure's whole caption.
        key: the metric that the figure shows, if the user has asked for one.
        setting: the setting against which the figure plots, if any.
        quantity: what it plots against that setting.
        is_panel: whether the figure comes early among those of a table, and is in the report of a tuning.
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
OVER_LOSS = "The flatter a curve is, the less its result depends on the target."
PLOTS = (
    Plot(curves.loss_over_time, "", is_panel=True),
    Plot(
        accuracy.predicted_and_measured,
        "Above the line, the real run takes less time than the simulated one.",
        is_panel=True,
    ),
    Plot(ratio_curves.speedup_over_loss, OVER_LOSS, is_panel=True),
    Plot(ratio_curves.statistical_efficiency_over_loss, OVER_LOSS, is_panel=True),
    Plot(
        curves.loss_over_epochs,
        "A curve that improves sooner learns more from the same samples, whatever time they take.",
    ),
    Plot(curves.loss_over_updates, "A curve that improves sooner learns more from each update of the model."),
    Plot(scaling.throughput_speedup, ""),
    Plot(scaling.time_speedup, ""),
    Plot(scaling.parallel_efficiency, ""),
    Plot(tradeoffs.efficiency_plane, "A point further right processes samples faster, and a higher one needs fewer."),
    Plot(causes.time_shares, "The longer the part for computing is, the less time is lost."),
    Plot(causes.bytes_per_update, "A shorter bar means less traffic on the network."),
    Plot(tradeoffs.time_and_bytes, "Nearer to the lower left corner is better; on a slow network bytes cost more."),
    Plot(causes.staleness, "The further right, the older are the weights that gradients were computed with."),
    Plot(causes.cumulative_staleness, "The height is the fraction of updates with at most this staleness."),
    Plot(causes.update_times, "A steep curve means even steps; a long tail means stragglers or a busy machine."),
    Plot(accuracy.error_over_workers, "Above 0%, the prediction is too slow."),
    Plot(timelines.first_steps, ""),
)
MEANS = ""  # the `reading` of a metric's curves, which need no advice
OVER_SETTING = "If the best point is at an end of the axis, try further values."
WINNERS = Plot(winners.winners, "", is_panel=True)
OVER_BYTES = Plot(curves.loss_over_bytes, "A curve that improves sooner learns more from the same traffic.")
AT_TARGET = (  # these figures show times to the target, so their captions get the caveats about such times
    winners.winners,
    curves.loss_over_time,
    scaling.time_speedup,
    tradeoffs.efficiency_plane,
    tradeoffs.time_and_bytes,
)
AGAINST_BASELINE = (winners.winners, scaling.time_speedup, tradeoffs.efficiency_plane)  # these show speedups too
OVERVIEW = 4  # the most panels of the figure for a paper


def drawn(table: Table) -> Iterator[tuple[Plot, go.Figure]]:
    """Draw every plot for which a table has data, the panels first. Communication primitives have no plots."""
    if table.key:
        yield from draw_plots(table, list_plots(table))


def list_plots(table: Table) -> list[Plot]:
    """Return the plots that a table may have data for, the panels first."""
    sweeps = find_sweeps(table)  # each is a setting that can be an x axis, with its rows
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
    draw = partial(varied.draw_sweep, sweep=sweep, choose=QUANTITIES[quantity])
    return Plot(draw, "", setting=_name_setting(sweep), quantity=quantity)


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
            plots.append(Plot(draw, "", key, _name_setting(sweep), quantity=f"final_{key}", is_panel=True))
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


def draw_plots(table: Table, plots: Sequence[Plot]) -> Iterator[tuple[Plot, go.Figure]]:
    """Yield each plot for which a table has data, with its figure. The plot's `reading` is then the whole caption."""
    too_short_caveat = _describe_races(table)
    for plot in plots:
        figure = plot.draw(table)
        if figure is None:
            continue
        if table.first_run.timed_as:
            mark_timed(figure, table.first_run.timed_as)
        sentences = [get_caption(figure), plot.reading]
        if plot.draw is winners.winners:
            sentences += _describe_winners(table)
        is_sweep_of_times = plot.setting and plot.quantity in ("result", "speedup")
        if is_sweep_of_times or plot.draw in AT_TARGET:
            sentences.append(too_short_caveat)
            if plot.draw is not curves.loss_over_time:  # curves do not depend on how a time to the target is found
                is_speedup = plot.quantity == "speedup" or plot.draw in AGAINST_BASELINE
                sentences += _describe_doubts(table, is_speedup)
        yield plot._replace(reading=" ".join(filter(None, sentences))), figure


def _describe_winners(table: Table) -> list[str]:
    """Return a sentence for each kind of tile that the map of winners has."""
    winner_map = map_winners(table)
    assert winner_map is not None
    contests = list(winner_map.contests.values())
    won = [contest for contest in contests if contest.result.outcome == WON]
    outcomes = {contest.result.outcome for contest in contests}
    cells = [line.cell for contest in contests for line in contest.lines]
    sentences = ["Each tile is the contest under one condition."]
    if any(cell.values(SPEEDUPS["throughput"]) for cell in cells):
        sentences += ["The sequential baseline competes too.", describe_tuning(cells)]
    if any(not contest.result.is_led_by_baseline for contest in won):
        sentences.append("A tile in colour is won by the method that it names first.")
    if any(contest.result.is_led_by_baseline for contest in won):
        sentences.append("A dark grey tile is won by the sequential baseline.")
    measures_of_leads = {contest.key for contest in won if contest.result.closest_duel}  # of wins over a runner-up
    if measures_of_leads - {THROUGHPUT}:  # all other measures are times
        sentences.append("The factor is the next competitor's time divided by the winner's.")
    if THROUGHPUT in measures_of_leads:
        sentences.append("A factor in throughput is the winner's samples a second divided by the next competitor's.")
    if any(not contest.result.closest_duel for contest in won):
        sentences.append("A winner without a factor has no competitor with a result to compare.")
    if TIED in outcomes:
        sentences.append(f"In a tie, the interval of the lead lies within {NOISE - 1:.0%} of equality.")
    if UNDECIDED in outcomes:
        sentences.append("Where a contest is undecided, the runs do not show which competitor is faster.")
    return sentences


def _describe_races(table: Table) -> str:
    """Return a caveat if some runs were too short to have lost; else ""."""
    if table.key == TARGET and any(list_races(table, kind) for kind in KINDS):
        return "Some runs stopped before the leader reached the target, so they have not lost."
    return ""


def _describe_doubts(table: Table, is_speedup: bool) -> list[str]:
    """Return a caption's caveats about times to the target, since a figure may be printed without its table."""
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


def _rests_on_earlier_rule(line: Line) -> bool:
    """Return whether an earlier release has recorded the time to the target of a cell, or of its baseline."""
    if line.key != TARGET:
        return False
    baselines = [run.baseline for run in line.cell.runs if run.baseline]
    return line.has_earlier_rule or any(baseline.summary.get(EARLIER_RULE) for baseline in baselines)
