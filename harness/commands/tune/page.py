"""The report of a tuning: its figures, and one HTML file that works offline."""

import math
from collections.abc import Iterator, Sequence
from html import escape
from itertools import cycle

import numpy as np
import plotly.graph_objects as go

from harness.commands.tune import lines as words
from harness.commands.tune.answer import Contest
from harness.commands.tune.scaling import Scaling
from harness.compare.plots.lines import Line, lines
from harness.compare.plots.looks import PALETTE
from harness.compare.plots.style import GREY, Axis, mark_timed, pale
from harness.compare.reports import report
from harness.compare.statistics import geometric_mean

READING = {
    "speedup_over_workers": "Runs with fresh seeds, and their 95% intervals. Hollow marks are predictions.",
    "epochs_over_learning_rate": "Trials that reached the target. Rings are winners; paler lines have fewer workers.",
    "steps_over_batch": "Runs with fresh seeds, and the fit if it holds. Ring and bar: critical batch and interval.",
}

Answered = tuple[Contest, Sequence[Scaling]]


def page(answers: Sequence[Answered]) -> str:
    """Return the report of a tuning as one HTML page."""
    body: list[str] = []
    drawn: list[str] = []
    for contest, scalings in answers:
        said = (f"<dt>{label}</dt><dd>{escape(text)}</dd>" for label, text in words.sentences(contest, scalings))
        body += [f"<h2>{escape(words.title(contest))}</h2><dl>", *said, "</dl>", *_table(words.table(contest))]
        body.append('<div class="figures">')
        for name, figure in figures(contest, scalings).items():
            heading, figure.layout.title = figure.layout.title.text, None
            canvas = f'<div id="figure{len(drawn)}" style="height: {figure.layout.height:.0f}px"></div>'
            body.append(f"<figure><h3>{heading}</h3>{canvas}<figcaption>{READING[name]}</figcaption></figure>")
            drawn.append(figure.to_json())
        body.append("</div>")
        if predicted := words.predictions(contest, scalings):
            body += ["<h3>Predictions, which were neither tuned nor run</h3>", *_table(predicted)]
        commands = [contest.entry(row)["command"] for row in contest.rows if row.winner.runs]
        body += ["<h3>Commands</h3><ol>", *(f"<li><code>{escape(each)}</code></li>" for each in commands), "</ol>"]
    return report.page("Tuning", body, drawn)


def figures(contest: Contest, scalings: Sequence[Scaling]) -> dict[str, go.Figure]:
    """Return the figures that have data, by name. An algorithm on a machine has the same colour in all figures."""
    looks = [(each, words.name_of(each, scalings), colour) for each, colour in zip(scalings, cycle(PALETTE))]
    workers = sorted(
        {row.num_workers for row in contest.rows} | {p["num_workers"] for s in scalings for p in s.predictions}
    )
    clock = "virtual time" if contest.setup.hardware.clock_kind == "virtual" else "wall time"
    parts = {
        "speedup_over_workers": (
            [line for look in looks for line in _speedups(contest, *look)],
            Axis("workers", log=True, ticks=workers),
            Axis(f"speedup to the target, in {clock}", log=True, suffix="x"),
            "Speedup over workers",
        ),
        "epochs_over_learning_rate": (
            [line for look in looks for line in _rates(*look)],
            Axis("learning rate", log=True),
            Axis("epochs to the target", log=True),
            "Epochs over the learning rate",
        ),
        "steps_over_batch": (
            [line for look in looks for line in _steps(*look)],
            Axis("global batch, samples", log=True),
            Axis("steps to the target", log=True),
            "Steps over the global batch",
        ),
    }
    if parts["speedup_over_workers"][0]:
        parts["speedup_over_workers"][0].append(
            Line(workers, [1.0] * len(workers), "tuned baseline", GREY, "dot", width=1)
        )
    drawn = {name: lines(*part) for name, part in parts.items() if part[0]}
    for figure in drawn.values() if contest.setup.timed_as is not None else ():
        mark_timed(figure, contest.setup.choices["timed_as"])
    return drawn


def _speedups(contest: Contest, scaling: Scaling, name: str, colour: str) -> Iterator[Line]:
    if contest.baseline is None:
        return
    found = [contest.baseline.over(row) for row in scaling.rows]
    has_band = all(each.is_informative for each in found)
    low, high = ([each.low for each in found], [each.high for each in found]) if has_band else ((), ())
    workers, values = [row.num_workers for row in scaling.rows], [each.value for each in found]
    stroke = "solid" if contest.setup.hardware.kind == "real" else "dash"
    yield Line(workers, values, name, colour, stroke, "filled", low=low, high=high, group=name)  # type: ignore[arg-type]
    if points := [(each["num_workers"], each["speedup"]) for each in scaling.predictions if each["speedup"]]:
        x, y = zip(*points, strict=True)
        yield Line(x, y, f"{name}, predicted", colour, "", "hollow")


def _rates(scaling: Scaling, name: str, colour: str) -> Iterator[Line]:
    for number, row in enumerate(reversed(scaling.rows)):
        best, own = row.winner.tuned.best, pale(colour, 0.6 * number / len(scaling.rows))
        rates = [rate for rate, epochs in best.tried.items() if epochs < math.inf]
        label = f"{name}, {row.num_workers} worker{'s' if row.num_workers > 1 else ''}"
        yield Line(rates, [best.tried[rate] for rate in rates], label, own, marks="filled", group=label)
        yield Line([best.rate], [best.epochs], label, own, "", "ring", group=label)


def _steps(scaling: Scaling, name: str, colour: str) -> Iterator[Line]:
    if len(batches := sorted(scaling.steps)) < 2:
        return
    means = [geometric_mean([[each] for each in scaling.steps[batch]]).value for batch in batches]
    yield Line(batches, means, name, colour, "", "filled", group=name)
    if (fit := scaling.fit) is None or not fit.holds:
        return
    is_bounded = fit.low > 0 and fit.high < math.inf
    ends = [batches[0] / 2, batches[-1] * 2, *([fit.low, fit.high] if is_bounded else [])]
    along = np.geomspace(min(ends), max(ends), 40)
    yield Line(along, [fit.steps(each) for each in along], name, colour, "dot", width=1.5, group=name)
    if is_bounded:
        steps, hover = fit.steps(fit.batch), [words.critical_batch(scaling)]
        yield Line([fit.low, fit.high], [steps, steps], name, colour, width=3, group=name, hover=hover * 2)
        yield Line([fit.batch], [steps], name, colour, "", "ring", group=name, hover=hover)


def _table(rows: Sequence[words.Cells]) -> Iterator[str]:
    def cells(tag: str, row: words.Cells) -> str:
        return "".join(
            f'<{tag} class="{"left" if key in words.LEFT else ""}">{escape(row[key])}</{tag}>' for key in row
        )

    yield f'<div class="wide"><table><thead><tr>{cells("th", {key: key for key in rows[0]})}</tr></thead><tbody>'
    yield from (f"<tr>{cells('td', row)}</tr>" for row in rows)
    yield "</tbody></table></div>"
