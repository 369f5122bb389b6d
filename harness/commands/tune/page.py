"""The report of a tuning: its figures, and one HTML file that works offline."""

import math
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from html import escape
from pathlib import Path

import numpy as np
import plotly.graph_objects as go

from harness.commands.tune import lines as words
from harness.commands.tune.answer import TunedRows, rank_winners
from harness.commands.tune.ending import ABOVE_RANKING, list_tuning_doubts, list_tuning_notes
from harness.commands.tune.recipe_rows import format_command
from harness.commands.tune.scaling import ScalingRows
from harness.commands.tune.study import grouped
from harness.compare.grouping.statistics import Interval, geometric_mean
from harness.compare.plots.captions import add_caption, get_caption, get_doubts
from harness.compare.plots.catalogue import draw_plots, list_plots
from harness.compare.plots.facets import share_axis
from harness.compare.plots.lines import Line, Stroke, lines
from harness.compare.plots.looks import choose_shape
from harness.compare.plots.style import GREY, INK, PlotAxis, mark_timed, pale
from harness.compare.ranking.rows import RankingTable
from harness.compare.reports import report
from harness.compare.reports.export import Captioned, name_figures, write_drawn
from harness.compare.reports.html_tables import show_ranking
from harness.compare.text.answer import list_details, summarize
from harness.compare.text.brief import NO_RESULT
from harness.compare.text.caveats import list_notes
from harness.compare.text.grids import lay_out_grid
from harness.compare.text.hardware import describe_machines
from harness.compare.text.sentences import join_words
from harness.records.colours import shade_variants
from harness.runner.advice.tune_command import would_follow_recipe

READING = {  # the caption of each figure
    "speedup_over_workers": "Each point shows the tuned baseline's time to the target divided by that of the runs with "
    "fresh seeds.",
    "epochs_over_learning_rate": "Each point shows the epochs of a trial that held the target.",
    "steps_over_batch": "Each point shows the steps that the runs with fresh seeds need to the target.",
}
APART = 1.025  # the factor between the marks of two algorithms at one x, whose bars would otherwise hide each other
CRITICAL_WIDTH = 3  # the width in pixels of the interval of a critical batch size

Answered = tuple[TunedRows, Sequence[ScalingRows]]  # the ranking of one problem and clock, and how its algorithms scale


def page(answers: Sequence[Answered], folder: Path | None = None) -> str:
    """Return the report of the tuning in a folder as one HTML page. The two clocks of a problem share their panels."""
    body: list[str] = []
    drawn: list[str] = []  # `report` collects the page's figures here
    for of_problem in _group_by_problem(answers):
        contests = [contest for contest, _ in of_problem]
        table = rank_winners(contests)
        body.append(f"<h2>{escape(words.title_of_problem(contests))}</h2>")
        notes = list_tuning_notes(contests)
        if table:
            body += report.show_sentences([*summarize(table), *describe_machines(table), *notes, *list_notes(table)])
            body.append(report.fold_ranking(table))
        else:
            body += report.show_sentences([("conclusion", NO_RESULT), *notes])
        doubts = list_tuning_doubts(contests, [table] if table else [], folder)
        body += report.show_sentences([(doubt.label, doubt.text) for doubt in doubts], "caveats")
        panels = _draw_panels(table)
        body += report.show_figures(panels, drawn)
        details = _list_details(table, panels)
        for contest, scalings in of_problem:
            clock = f", {contest.setup.hardware.kind}" if len(of_problem) > 1 else ""
            body += _render_details(contest, scalings, clock)
            sentences = words.sentences(contest, scalings)
            details += [(label + clock, text) for label, text in sentences if label not in ABOVE_RANKING]
        body += report.fold_details(details)
        body += report.fold_figures(_caption_figures(of_problem), drawn)
    problems = dict.fromkeys(contest.setup.choices["problem"] for contest, _ in answers)
    return report.page(f"Tuning on {join_words(list(problems))}", body, drawn)


def write_figures(answers: Sequence[Answered], folder: Path) -> None:
    """Write every figure of the report into a folder, as PDF, SVG and PNG, and their captions into captions.txt.

    Raises:
        UserError: if Kaleido or a browser is missing.
    """
    problems = []
    for of_problem in _group_by_problem(answers):
        contests = [contest for contest, _ in of_problem]
        captioned = _draw_panels(rank_winners(contests)) | _caption_figures(of_problem)
        problems.append((contests[0].setup.choices["problem"], captioned))
    write_drawn(problems, folder)


def _group_by_problem(answers: Sequence[Answered]) -> list[list[Answered]]:
    return grouped(answers, lambda answer: answer[0].rows[0].winner.row.contest[:2])  # by problem and target, not clock


def _draw_panels(table: RankingTable | None) -> dict[str, Captioned]:
    """Return the main figures of a comparison that have data, by name."""
    if not table:
        return {}
    return name_figures(draw_plots(table, [plot for plot in list_plots(table) if plot.is_panel]))


def _list_details(table: RankingTable | None, panels: Mapping[str, Captioned]) -> list[tuple[str, str]]:
    """Return the details of a comparison, and the caveats of the panels."""
    details = list_details(table) if table else []
    for _, figure in panels.values():
        details += [("figures", doubt) for doubt in get_doubts(figure)]
    return list(dict.fromkeys(details))


def _render_details(contest: TunedRows, scalings: Sequence[ScalingRows], clock: str) -> Iterator[str]:
    """Yield the HTML of a contest's predictions and commands, folded away."""
    if predicted := words.predictions(contest, scalings):
        heading = f"predictions, which were neither tuned nor run{clock}"
        yield report.fold(heading, show_ranking(lay_out_grid(predicted)))
    commands = [contest.entry(row)["command"] for row in contest.rows if row.winner.runs]
    items = [f"<li><code>{escape(line)}</code></li>" for line in commands]
    offer = []
    if contest.baseline and would_follow_recipe(contest.setup):
        command = escape(format_command(contest.rows[0].winner.row))
        offer = [f"<p>For fair defaults on any number of workers, measure a recipe: <code>{command}</code></p>"]
    if items or offer:
        yield report.fold(f"the commands of the tuned runs{clock}", ["<ol>", *items, "</ol>", *offer])


def _caption_figures(answers: Sequence[Answered]) -> dict[str, Captioned]:
    """Return the `figures` of a problem's contests with their captions, renamed so that none has a panel's name."""
    captioned = {}
    for contest, scalings in answers:
        clock = f"_{contest.setup.hardware.kind}" if len(answers) > 1 else ""
        for name, figure in figures(contest, scalings).items():
            stem = name.replace("speedup_over_workers", "speedup_with_intervals")
            captioned[f"{stem}{clock}"] = get_caption(figure), figure
    return captioned


def figures(contest: TunedRows, scalings: Sequence[ScalingRows]) -> dict[str, go.Figure]:
    """Return the figures that only a tuning has, by name. An algorithm on a machine looks the same in all of them."""
    ordered = sorted(scalings, key=lambda scaling: scaling.series)
    shades = shade_variants([(scaling.series[0], scaling.series) for scaling in ordered])
    speedups: list[Line] = []
    rates: list[Line] = []
    steps: list[Line] = []
    counts = {row.num_workers for row in contest.rows}
    for number, scaling in enumerate(ordered):
        colour = shades[scaling.series]
        shape = choose_shape(number)
        name = words.name_of(scaling, scalings)
        shift = APART ** (number - (len(ordered) - 1) / 2)
        speedups += _draw_speedups(contest, scaling, name, colour, shape, shift)
        rates += _draw_rates(scaling, name, colour, shape)
        steps += _draw_steps(scaling, name, colour, shape, shift)
        counts |= {entry["num_workers"] for entry in scaling.predictions}
    workers = sorted(counts)
    if speedups:
        speedups.append(Line(workers, [1.0] * len(workers), "tuned baseline", INK, width=1))
    clock = "virtual time" if contest.setup.hardware.clock_kind == "virtual" else "wall time"
    parts = {  # the lines, the two axes and the title of each figure
        "speedup_over_workers": (
            speedups,
            PlotAxis("workers", log=True, ticks=workers),
            share_axis(PlotAxis(f"speedup to the target, in {clock}", log=True, suffix="x"), speedups),
            "Speedup over workers",
        ),
        "epochs_over_learning_rate": (
            rates,
            PlotAxis("learning rate", log=True),
            PlotAxis("epochs to the target", log=True),
            "Epochs over the learning rate",
        ),
        "steps_over_batch": (
            steps,
            PlotAxis("global batch, samples", log=True),
            PlotAxis("steps to the target", log=True),
            "Steps over the global batch",
        ),
    }
    drawn = {}
    for name, (shown, x, y, title) in parts.items():
        if not shown:
            continue
        remarks = ["error bars: 95% intervals"] if any(line.has_error_bars for line in shown) else []
        drawn[name] = add_caption(
            lines(shown, x, y, title, keys=_list_keys(shown, name), remarks=remarks), READING[name]
        )
        if contest.setup.timed_as is not None:
            mark_timed(drawn[name], contest.setup.choices["timed_as"])
    return drawn


def _list_keys(shown: Sequence[Line], name: str) -> list[Line]:
    """Return the legend's entries for the rings and the dotted fits of the figure with this name."""
    keys = []
    if any(line.stroke == "dot" for line in shown):
        keys.append(Line((), (), "fit", GREY, "dot", width=1.5))
    if any(line.width == CRITICAL_WIDTH for line in shown):
        keys.append(Line((), (), "critical batch size, with its interval", GREY, marks="ring", width=CRITICAL_WIDTH))
    if name == "epochs_over_learning_rate":
        keys.append(Line((), (), "best rate", GREY, "", "ring"))
    return keys


def _draw_speedups(
    contest: TunedRows, scaling: ScalingRows, name: str, colour: str, shape: str, shift: float
) -> Iterator[Line]:
    """Yield an algorithm's measured speedups over its workers, and then the predicted ones as hollow marks."""
    rows = [row for row in scaling.rows if row.speedups]
    if not rows:
        return
    speedups = [row.speedups["time_to_target"] for row in rows]
    line = _draw_intervals([row.num_workers for row in rows], speedups, name, colour, shift)
    stroke: Stroke = "solid" if contest.setup.hardware.kind == "real" else "dash"
    yield replace(line, stroke=stroke, symbol=shape)
    points = [(entry["num_workers"], entry["speedup"]) for entry in scaling.predictions if entry["speedup"]]
    if points:
        x, y = zip(*points, strict=True)
        yield Line(x, y, f"{name}, predicted", colour, "", "hollow", symbol=shape)


def _draw_intervals(x: Sequence[int], means: Sequence[Interval], name: str, colour: str, shift: float) -> Line:
    """Return marks with a bar for each known interval, at `shift` times their x."""
    low = [mean.low if mean.is_known else mean.value for mean in means]
    high = [mean.high if mean.is_known else mean.value for mean in means]
    hover = [f"{name} at {place}: {mean.value:.3g}" for place, mean in zip(x, means, strict=True)]
    line = Line([shift * place for place in x], [mean.value for mean in means], name, colour, "", "filled")
    return replace(line, low=low, high=high, bars=True, hover=hover, group=name)


def _draw_rates(scaling: ScalingRows, name: str, colour: str, shape: str) -> Iterator[Line]:
    """Yield for each number of workers the epochs of the rates that held the target, and a ring around the best."""
    for number, row in enumerate(reversed(scaling.rows)):
        best = row.winner.tuned.best
        shade = pale(colour, 0.6 * number / len(scaling.rows))
        rates = [rate for rate, epochs in best.tried.items() if epochs < math.inf]
        label = f"{name}, {row.num_workers} worker{'s' if row.num_workers > 1 else ''}"
        yield Line(rates, [best.tried[rate] for rate in rates], label, shade, marks="filled", group=label, symbol=shape)
        yield Line([best.rate], [best.epochs], label, shade, "", "ring", group=label)


def _draw_steps(scaling: ScalingRows, name: str, colour: str, shape: str, shift: float) -> Iterator[Line]:
    """Yield the measured steps by global batch and, if the fit holds, its curve and the critical batch size."""
    if len(batches := sorted(scaling.steps)) < 2:
        return
    means = {batch: geometric_mean([[steps] for steps in scaling.steps[batch]]) for batch in batches}
    row_batches = sorted({row.global_batch for row in scaling.rows})
    marks = _draw_intervals(row_batches, [means[batch] for batch in row_batches], name, colour, shift)
    yield replace(marks, symbol=shape)
    for batch in means.keys() - row_batches:  # a batch that no row has is the baseline's
        yield _draw_intervals([batch], [means[batch]], "tuned baseline", INK, 1.0)
    if (fit := scaling.fit) is None or not fit.holds:
        return
    is_bounded = fit.low > 0 and fit.high < math.inf
    ends = [batches[0] / 2, batches[-1] * 2]
    if is_bounded:
        ends += [fit.low / 1.2, fit.high * 1.2]
    along = np.geomspace(min(ends), max(ends), 40)
    yield Line(along, [fit.steps(batch) for batch in along], name, colour, "dot", width=1.5, group=name)
    if is_bounded:
        steps = fit.steps(fit.batch)
        hover = [words.critical_batch(scaling)]
        yield Line([fit.low, fit.high], [steps, steps], name, colour, width=CRITICAL_WIDTH, group=name, hover=hover * 2)
        yield Line([fit.batch], [steps], name, colour, "", "ring", group=name, hover=hover)
