"""Writes figures as files for papers. Kaleido draws all of them in one browser, without a network."""

import re
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path

import plotly.graph_objects as go
lazy from choreographer.browsers import BrowserFailedError  # it comes with Kaleido

from harness.compare.plots.captions import get_doubts
from harness.compare.plots.catalogue import WINNERS, Plot, choose_overview, drawn, overview
from harness.compare.plots.selection import left_out, omission
from harness.compare.plots.style import WIDTH
from harness.compare.ranking.rows import tables
from harness.compare.reading.run import ComparedRun
from harness.compare.text.sentences import join_words
from harness.environment.whole_files import replace_text, replace_whole
from harness.errors import UserError
from harness.terminal.console import Terminal
from harness.terminal.progress import Progress
lazy from harness.compare.reports.browser import open_browser  # imports Kaleido, which is optional

SCALE = 3  # PNG pixels per pixel of the figure: about 300 dpi in a column of a paper

NEEDED = "figures in files need Chrome or Chromium, such as from `apt install chromium`"

Captioned = tuple[str, go.Figure]  # the caption of a figure, and the figure


def write_figures(runs: Sequence[ComparedRun], folder: Path, metrics: Sequence[str] = ()) -> None:
    """Write every figure of a comparison into a folder, as PDF, SVG and PNG, and their captions into captions.txt.

    Args:
        metrics: keys of `history.jsonl` whose curves to draw too.

    Raises:
        UserError: if Kaleido or a browser is missing.
    """
    write_drawn([(table.problem, name_figures(drawn(table))) for table in tables(runs, metrics)], folder)


def name_figures(figures: Iterable[tuple[Plot, go.Figure]]) -> dict[str, Captioned]:
    """Return each figure with its caption (`Plot.reading`), by the name of its plot."""
    return {plot.name: (plot.reading, figure) for plot, figure in figures}


def write_drawn(problems: Iterable[tuple[str, Mapping[str, Captioned]]], folder: Path) -> None:
    """Write the figures of each problem, and their overview, into files such as "digits_mlp-loss_over_time.pdf".

    Raises:
        UserError: if Kaleido or a browser is missing.
    """
    figures_by_name: dict[str, Captioned] = {}
    tables_per_stem: Counter[str] = Counter()
    for problem, figures in problems:
        stem = re.sub(r"[^\w.,=()-]+", "_", problem)
        tables_per_stem[stem] += 1
        # A problem may have several tables, such as one without a target.
        prefix = stem if tables_per_stem[stem] == 1 else f"{stem}-{tables_per_stem[stem]}"
        if figures:
            figures_by_name[f"{prefix}-overview"] = _draw_overview(figures, prefix)
        for name in sorted(figures, key=lambda name: name != WINNERS.name):  # the map of winners comes first
            figures_by_name[f"{prefix}-{name}"] = figures[name]
    folder.mkdir(parents=True, exist_ok=True)
    files = {}
    for name, (_, figure) in figures_by_name.items():
        for suffix in ("pdf", "svg", "png"):
            files[folder / f"{name}.{suffix}"] = figure
    captions = [_format_caption(name, reading, figure) for name, (reading, figure) in figures_by_name.items()]
    # The captions come first, so that an interrupt leaves no figure without one.
    replace_text(folder / "captions.txt", "\n".join(captions))
    save(files)


def _draw_overview(figures: Mapping[str, Captioned], prefix: str) -> Captioned:
    """Return a problem's overview, with a caption that names the files of its panels."""
    panels = {name: figure for name, (_, figure) in figures.items()}
    names = choose_overview(panels)
    if len(names) == 1:
        return figures[names[0]]
    files = join_words([f"{prefix}-{name}" for name in names])
    return f"The panels are the figures {files}, whose captions follow.", overview(panels)


def _format_caption(name: str, reading: str, figure: go.Figure) -> str:
    omissions = [omission(reason, names) for reason, names in left_out(figure).items()]
    return "\n".join([name, reading, *get_doubts(figure), *omissions]) + "\n"


def find_browser() -> str:
    """Return the path of the browser in which Kaleido draws.

    Raises:
        UserError: if Kaleido or a browser is missing.
    """
    try:
        import kaleido  # noqa: F401, PLC0415 - this tests whether it is installed
        from choreographer.browsers import Chromium  # noqa: PLC0415 - it comes with Kaleido
    except ImportError as error:
        raise UserError("figures in files need Kaleido: pip install kaleido") from error
    browser = Chromium.find_browser(skip_local=False)
    if not browser:
        raise UserError(f"{NEEDED}: none was found")
    if not Path(browser).is_file():
        raise UserError(f"{NEEDED}: BROWSER_PATH={browser} is no file")
    return browser


def save(figures: Mapping[Path, go.Figure]) -> None:
    """Write figures into files, whose suffixes decide the format. Each is written when it is ready, in this order.

    Raises:
        UserError: if Kaleido or a browser is missing.
    """
    browser = find_browser()  # check first, since a failed Kaleido leaves threads behind
    progress = Progress(Terminal()).phase("figures", len(figures), of="files", rate="")
    try:
        with progress as update, open_browser(browser) as render:
            update(0)
            for number, (path, figure) in enumerate(figures.items(), start=1):
                image = render(_drop_hidden_lines(figure), _choose_options(figure, path))
                with replace_whole(path) as aside:
                    aside.write_bytes(image)
                update(number)
    except BrowserFailedError as error:
        raise UserError(f"{NEEDED}: {browser} does not start") from error


def _choose_options(figure: go.Figure, path: Path) -> dict[str, str | float]:
    scale = SCALE if path.suffix == ".png" else 1
    return {"format": path.suffix.removeprefix("."), "width": figure.layout.width or WIDTH, "scale": scale}


def _drop_hidden_lines(figure: go.Figure) -> go.Figure:
    """Return a figure without the lines that are hidden until a reader clicks on them."""
    return go.Figure([trace for trace in figure.data if trace.visible != "legendonly"], figure.layout)
