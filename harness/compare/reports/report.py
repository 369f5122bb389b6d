"""A comparison as one HTML file that works offline: its conclusion, its ranking, its figures, and its command.

The file contains Plotly's own JavaScript and the figures, compressed; the browser unpacks both. Text that users typed
is escaped: by `escape` in HTML, by the figures in their labels. The scripts contain only base64.
"""

import base64
import gzip
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from html import escape
from importlib.resources import files
from string import Template

import plotly.graph_objects as go

from harness.compare.plots.catalogue import Plot, drawn
from harness.compare.plots.selection import left_out
from harness.compare.ranking.rows import RankingTable, tables
from harness.compare.reading.run import ComparedRun
from harness.compare.reading.runs import Skipped
from harness.compare.reports.export import Captioned, name_figures
from harness.compare.reports.html_tables import show_grid, show_ranking
from harness.compare.text.answer import list_details, summarize
from harness.compare.text.caveats import caveats
from harness.compare.text.hardware import describe_machines
from harness.compare.text.partners import versions
from harness.compare.text.sentences import counted, join_words
from harness.compare.text.simulator import list_true_twins
from harness.compare.text.table import WINNERS, conclusions, lay_out_simulator, lay_out_winners, parts, title
from harness.compare.verdict.repeating import list_sweep_commands
from harness.environment.importing import rare_full_collections

OPEN_LINES = 16  # a ranking with more lines is collapsed
ILLUSTRATED = 4  # a sweep over a setting of the problem gives each value a table; only the first so many get figures
NAMED_FACTORS = 5  # the title names at most so many varied settings, apart from the hardware and the seed
OPEN_NAMES = 3  # a longer list of commands is collapsed
STYLE = """
body { font: 15px/1.5 Arial, Helvetica, "Liberation Sans", sans-serif; color: #222; margin: 0 auto; padding: 0 16px;
  max-width: 1280px }
h1 { font-size: 24px } h2 { font-size: 20px; margin: 24px 0 8px } h3 { font-size: 15px; margin: 24px 0 4px }
.wide { overflow-x: auto }
table { border-collapse: collapse; font-size: 13px; white-space: nowrap }
th { font-weight: normal; color: #666; vertical-align: bottom; white-space: pre-line }
th, td { padding: 2px 5px; text-align: right; font-variant-numeric: tabular-nums }
th.left, td.left { text-align: left } td.left { white-space: normal }
tbody { border-top: 1px solid #bbb }
tbody tr:hover { background: #f3f3f3 }
.gap { color: #999 }
.red, .winner, dt, body > details > summary { font-weight: bold }
dl { display: grid; grid-template-columns: max-content 1fr; gap: 4px 16px; background: #f5f5f5; padding: 12px 16px }
dl.caveats { background: none; padding: 0; font-size: 13px; color: #555 }
pre { white-space: pre-wrap; overflow-wrap: anywhere; font-size: 13px }
dd { margin: 0; white-space: pre-line } dd, li, h2, figcaption { overflow-wrap: anywhere }
summary { cursor: pointer } body > details { margin: 12px 0 }
@media (max-width: 600px) { dl { display: block } }
.figures { display: grid; grid-template-columns: repeat(auto-fill, minmax(min(100%, 440px), 1fr)); gap: 8px 32px }
figure { margin: 0; min-width: 0; break-inside: avoid } figure.wide { grid-column: 1 / -1 }
figcaption { color: #555; font-size: 13px }
@media print {
  body { max-width: none; font-size: 11px } .wide { overflow: visible } table { font-size: 9px }
  .figures { display: block } figure { zoom: 0.75 }  /* two to a page */
}
"""
SCRIPT = """
async function unpacked(id) {
  const bytes = Uint8Array.from(atob(document.getElementById(id).textContent), letter => letter.charCodeAt(0));
  return new Response(new Blob([bytes]).stream().pipeThrough(new DecompressionStream("gzip"))).text();
}
async function draw() {
  const plotly = document.createElement("script");
  plotly.textContent = await unpacked("plotly");
  document.head.append(plotly);
  const mouse = matchMedia("(hover: hover)").matches;  // a finger scrolls the page instead of zooming into a figure
  const settings = { responsive: true, displaylogo: false, displayModeBar: mouse ? "hover" : false };
  const waiting = new Map(JSON.parse(await unpacked("figures")).entries());
  function drawUnfolded() {  // a figure that is folded away has no width yet
    for (const [number, figure] of waiting) {
      const canvas = document.getElementById(`figure${number}`);
      if (canvas.closest("details:not([open])")) continue;
      waiting.delete(number);
      Plotly.newPlot(canvas, figure.data, { dragmode: mouse && "zoom", ...figure.layout }, settings);
    }
  }
  document.addEventListener("toggle", drawUnfolded, true);
  addEventListener("beforeprint", drawUnfolded);
  drawUnfolded();
}
addEventListener("beforeprint", () => document.querySelectorAll("details").forEach(each => each.open = true));
draw().catch(error => {
  document.getElementById("note").textContent = `The figures need a newer browser (${error}).`;
});
"""
PAGE = Template("""<!DOCTYPE html>
<html lang="en">
<head>
<meta charset="utf-8">
<meta name="viewport" content="width=device-width, initial-scale=1">
<title>$title</title>
<style>$style</style>
</head>
<body>
<h1>$title</h1>
<p id="note"><noscript>The tables are complete; the figures need JavaScript.</noscript></p>
$body
<script id="plotly" type="text/plain">$plotly</script>
<script id="figures" type="text/plain">$figures</script>
<script>$script</script>
</body>
</html>
""")


@rare_full_collections()
def html(runs: Sequence[ComparedRun], skipped: Sequence[Skipped], metrics: Sequence[str] = ()) -> str:
    """Return the report of a comparison.

    Args:
        runs, skipped: the results of `read_runs`.
        metrics: keys of `summary.json` to show too.
    """
    figures: list[str] = []  # Plotly's JSON of each figure, which `_show_section` appends; number i fills #figure<i>
    body: list[str] = []
    tables_per_problem: Counter[str] = Counter()
    ranked = tables(runs, metrics)
    for table in ranked:
        problem = table.problem.partition("(")[0]  # without the settings in brackets
        tables_per_problem[problem] += 1
        plots = list(drawn(table)) if tables_per_problem[problem] <= ILLUSTRATED else []
        body += _show_section(table, plots, figures)
    body += _show_commands(runs)
    if differing := versions(runs):
        body.append(f"<p>These runs differ in their versions: {escape(differing)}</p>")
    if skipped:
        body += ["<h2>Skipped folders</h2>", *_show_list(f"{folder.directory}: {folder.reason}" for folder in skipped)]
    return page(_name_study(ranked), body, figures)


def _name_study(ranked: Sequence[RankingTable]) -> str:
    """Return the problems and what was varied, such as "mnist1d, by algorithm, workers and seed"."""
    if not ranked:
        return "No runs to compare"
    cells = [line.cell for table in ranked for line in table.lines]
    subject = join_words(list(dict.fromkeys(cell.first_run.problem_option for cell in cells)))
    if len({cell.option for cell in cells}) == 1:
        subject = f"{cells[0].option} on {subject}"
    design = ranked[0].overall_design or ranked[0].design
    varied = []
    for factor in design.factors:
        if factor not in ("problem", "hardware"):
            varied.append("target" if factor.startswith("target") else design.name_factor(factor))
    varied = list(dict.fromkeys(varied))
    if len(varied) > NAMED_FACTORS:
        num_named = NAMED_FACTORS - 1  # the last place goes to words such as "3 other settings"
        varied = [*varied[:num_named], counted(len(varied) - num_named, "other setting")]
    if len({cell.machine for cell in cells}) > 1:
        varied.append("hardware")
    if not all(cell.has_one_seed for cell in cells):
        varied.append("seed")
    return f"{subject}, by {join_words(varied)}" if varied else subject


def page(title: str, body: Iterable[str], figures: Iterable[str]) -> str:
    """Return an HTML page that works offline.

    Args:
        title: the title, in plain text.
        body: lines of HTML, with an element `figure0`, `figure1`, ... for each figure.
        figures: each figure as Plotly's JSON.
    """
    library = (files("plotly") / "package_data" / "plotly.min.js").read_bytes()
    return PAGE.substitute(
        title=escape(title),
        style=STYLE,
        body="\n".join(body),
        plotly=_pack_bytes(library),
        figures=_pack_bytes(f"[{','.join(figures)}]".encode()),
        script=SCRIPT,
    )


def show_sentences(sentences: Iterable[tuple[str, str]], style: str = "answer") -> list[str]:
    """Return the HTML of labelled sentences, in the style "answer" or, below a table, "caveats"."""
    items = [f"<dt>{label}</dt><dd>{escape(sentence)}</dd>" for label, sentence in sentences]
    return [f'<dl class="{style}">', *items, "</dl>"] if items else []


def show_figures(named: Mapping[str, Captioned], figures: list[str]) -> list[str]:
    """Return the HTML of the captioned figures in `named`, side by side, and append their JSON to `figures`."""
    shown = [_show_figure(caption, figure, figures) for caption, figure in named.values()]
    return ['<div class="figures">', *shown, "</div>"]


def fold_ranking(table: RankingTable, is_alone: bool = False) -> str:
    """Return the HTML of a table's ranking. A long one is folded away, unless the page has no figure for it."""
    heading, ranking = next(parts(table))
    return fold(heading, show_ranking(ranking), is_open=ranking.row_count <= OPEN_LINES or is_alone)


def fold_figures(captioned: Mapping[str, Captioned], figures: list[str]) -> list[str]:
    """Return the HTML of some figures, folded away, and append them, as JSON, to `figures`."""
    return [fold(counted(len(captioned), "more figure"), show_figures(captioned, figures))] if captioned else []


def fold_details(sentences: Sequence[tuple[str, str]]) -> list[str]:
    """Return the HTML of labelled sentences, folded away."""
    return [fold("details of the result", show_sentences(sentences, "caveats"))] if sentences else []


def _show_commands(runs: Sequence[ComparedRun]) -> list[str]:
    """Return the HTML of the commands of the sweeps to which runs belong."""
    commands = [f"<pre>{escape(command)}</pre>" for command in list_sweep_commands(runs)]
    if len(commands) <= OPEN_NAMES:
        return commands
    return [fold(f"the commands of {len(commands)} sweeps", commands)]


def _show_section(table: RankingTable, plots: Sequence[tuple[Plot, go.Figure]], figures: list[str]) -> Iterator[str]:
    """Yield the HTML for one table with its plots, and append these, as JSON, to `figures`."""
    captioned = name_figures(plots)
    open_names = _choose_open_figures(table, [plot for plot, _ in plots])
    opened = {name: captioned.pop(name) for name in open_names}  # the figures that remain are folded away at the end
    yield f"<h2>{escape(title(table))}</h2>"
    yield from show_sentences([*summarize(table), *describe_machines(table)])
    yield fold_ranking(table, is_alone=not plots)
    yield from show_sentences(caveats(table), "caveats")
    yield from show_figures(opened, figures)
    yield from fold_details(list_details(table))
    winners = lay_out_winners(table)
    if winners:
        yield fold(WINNERS, show_grid(winners))
    for heading, grid in lay_out_simulator(table):
        yield fold(heading, show_grid(grid))
    notes = list(conclusions(table))
    if notes:
        yield fold("the simulator's choices, and runs that could not be compared", _show_list(notes))
    yield from fold_figures(captioned, figures)


def _choose_open_figures(table: RankingTable, plots: Sequence[Plot]) -> list[str]:
    """Return the names of the figures that are not folded away. They include the metrics of `--metric`."""
    # A panel is a main figure. Those with a `setting` plot a quantity, such as the speedup, over that swept setting.
    panels = {plot.quantity: plot.name for plot in plots if plot.is_panel and plot.setting}
    open_names = [panels.get("speedup") or panels.get("throughput"), panels.get("statistical_efficiency")]
    open_names += ["loss_over_epochs", "loss_over_time"]
    if list_true_twins(table):
        open_names.append("predicted_and_measured")
    for key in table.metrics:
        open_names.append(next((plot.name for plot in plots if plot.key == key), None))  # the metric's first plot
    names = {plot.name for plot in plots}  # a table may lack some of the figures above
    return [name for name in open_names if name in names]


def _show_figure(caption_text: str, figure: go.Figure, figures: list[str]) -> str:
    """Return the HTML of a figure with its caption, and append its JSON to `figures`."""
    # The page shows the title itself, so that it can wrap.
    heading = figure.layout.title.text
    figure.layout.title = None
    canvas = f'<div id="figure{len(figures)}" style="height: {figure.layout.height:.0f}px"></div>'
    figures.append(figure.to_json())
    caption = [escape(caption_text)]
    for reason, names in left_out(figure).items():
        caption.append(fold(f"{len(names)} left out, because {reason}", _show_list(names)))
    opening = '<figure class="wide">' if figure.layout.width else "<figure>"  # such a figure has a row for itself
    return f"{opening}<h3>{heading}</h3>{canvas}<figcaption>{' '.join(caption)}</figcaption></figure>"


def fold(heading: str, content: Iterable[str], is_open: bool = False) -> str:
    """Return lines of HTML below a heading, a click on which shows or hides them."""
    opening = "<details open>" if is_open else "<details>"
    return "\n".join([f"{opening}<summary>{escape(heading)}</summary>", *content, "</details>"])


def _show_list(sentences: Iterable[str]) -> Iterator[str]:
    yield "<ul>"
    yield from (f"<li>{escape(sentence)}</li>" for sentence in sentences)
    yield "</ul>"


def _pack_bytes(data: bytes) -> str:
    """Return bytes in the form that the page's script unpacks."""
    return base64.b64encode(gzip.compress(data, compresslevel=6, mtime=0)).decode()
