"""The answer of `twinclock plan` as one HTML file that works offline: time against memory, and the layouts."""

from collections.abc import Iterator
from html import escape

import plotly.graph_objects as go

from harness.commands.plan.answer import Answer, cells, title
from harness.commands.plan.simulation import Prediction
from harness.compare.reports import report
from harness.core.declarations.memory_use import GIB

_LOOKS = {  # of each group of layouts: a colour and a marker
    "the fastest, and its ties": ("#0072b2", "circle"),
    "slower": ("#7f7f7f", "square"),
    "does not fit": ("#d55e00", "x"),
}


def page(answer: Answer) -> str:
    """Return the HTML of a plan: the question, the figure, the remarks and the table."""
    body = [f"<p>{escape(title(answer.question))}</p>", '<div id="figure0" style="height: 460px"></div>']
    body += [f"<p>{escape(line)}</p>" for line in answer.remarks()]
    return report.page("Plan", [*body, *_render_table(answer)], [figure_of(answer).to_json()])


def figure_of(answer: Answer) -> go.Figure:
    """Return the time of a step over the memory. The layouts that the terminal prints are numbered."""
    fitting = answer.found.fitting
    figure = go.Figure()
    groups: dict[str, list[Prediction]] = {name: [] for name in _LOOKS}
    for prediction in answer.found.simulated:
        if prediction not in fitting:
            groups["does not fit"].append(prediction)
        elif answer.entry(prediction)["ties_with_best"]:
            groups["the fastest, and its ties"].append(prediction)
        else:
            groups["slower"].append(prediction)
    for name, members in groups.items():
        color, symbol = _LOOKS[name]
        labels = []
        hovers = []
        for member in members:
            labels.append(str(fitting.index(member) + 1) if member in fitting[: answer.top] else "")
            hovers.append("<br>".join(f"{key}: {cell}" for key, cell in cells(answer.entry(member)).items()))
        figure.add_scatter(
            x=[member.memory_bytes / GIB for member in members],
            y=[member.step_s for member in members],
            text=labels,
            hovertext=hovers,
            name=name,
            mode="markers+text",
            textposition="top center",
            hoverinfo="text",
            marker={"color": color, "symbol": symbol, "size": 10},
        )
    limits = {device.memory_bytes / GIB for device in answer.question.hardware.devices}
    for limit in limits:
        figure.add_vline(limit, line_dash="dash", line_width=1, opacity=1, annotation_text="memory of a GPU")
    most = max(*limits, *(prediction.memory_bytes / GIB for prediction in answer.found.simulated))
    figure.update_xaxes(title="peak memory of the fullest GPU, GiB", range=[0, 1.15 * most])
    figure.update_yaxes(title="step, virtual s")
    legend = {"orientation": "h", "y": 1.1}
    return figure.update_layout(template="simple_white", showlegend=True, legend=legend, margin={"t": 40})


def _render_table(answer: Answer) -> Iterator[str]:
    entries = answer.entries()
    if not entries:
        return
    rows = [{"": rank} | cells(entry, entries) for rank, entry in zip(answer.ranks(), entries, strict=True)]
    yield f'<div class="wide"><table><thead><tr>{"".join(f"<th>{escape(name)}</th>" for name in rows[0])}</tr></thead>'
    for row in rows:
        yield "<tr>" + "".join(f"<td>{escape(cell)}</td>" for cell in row.values()) + "</tr>"
    yield "</table></div><h2>Commands</h2><ol>"
    yield from (f"<li><code>{escape(entry['command'])}</code></li>" for entry in entries)
    yield "</ol>"
