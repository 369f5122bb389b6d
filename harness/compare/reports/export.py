"""Writes figures as files for papers. Kaleido draws all of them in one browser, without a network."""

import asyncio
import logging
import re
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path

import plotly.graph_objects as go

from harness.compare.plots.catalogue import Plot, drawn
from harness.compare.plots.selection import left_out, omission
from harness.compare.plots.style import WIDTH
from harness.compare.ranking import tables
from harness.compare.runs import Run
from harness.errors import UserError

SCALE = 3  # PNG pixels per pixel of the figure: about 300 dpi in a column of a paper

NEEDED = "figures in files need Chrome or Chromium, such as from `apt install chromium`"


def write_figures(runs: Sequence[Run], folder: Path, metrics: Sequence[str] = ()) -> None:
    """Write every figure of a comparison into a folder, as PDF, SVG and PNG, and their captions into captions.txt.

    Args:
        metrics: keys of `history.jsonl` whose curves to draw too.

    Raises:
        UserError: if Kaleido or a browser is missing.
    """
    folder.mkdir(parents=True, exist_ok=True)
    named = list(_named(runs, metrics))
    save({folder / f"{name}.{kind}": figure for name, _, figure in named for kind in ("pdf", "svg", "png")})
    (folder / "captions.txt").write_text("\n".join(_caption(*each) for each in named), encoding="utf-8")


def _caption(name: str, plot: Plot, figure: go.Figure) -> str:
    return "\n".join([name, plot.reading, *(omission(*each) for each in left_out(figure).items()), ""])


def save(figures: Mapping[Path, go.Figure]) -> None:
    """Write figures into files, whose suffixes decide the format.

    Raises:
        UserError: if Kaleido or a browser is missing.
    """
    try:
        import kaleido  # noqa: PLC0415 - an optional dependency
        from choreographer.browsers import BrowserFailedError, Chromium  # noqa: PLC0415 - it comes with Kaleido
    except ImportError as error:
        raise UserError("figures in files need Kaleido: pip install kaleido") from error
    asked = [
        {"fig": _as_printed(figure), "path": path, "opts": _size(figure, path)} for path, figure in figures.items()
    ]
    browser = Chromium.find_browser(skip_local=False)
    if not browser or not Path(browser).is_file():  # check first, since a failed Kaleido leaves threads behind
        raise UserError(f"{NEEDED}: {f'BROWSER_PATH={browser} is no file' if browser else 'none was found'}")
    settings = {"path": browser, "mathjax": False}  # otherwise Kaleido would download MathJax
    # Choreographer logs the browser's normal exit as an error.
    logging.getLogger("choreographer").setLevel(logging.CRITICAL)
    try:
        asyncio.run(kaleido.write_fig_from_object(asked, cancel_on_error=True, kopts=settings))
    except BrowserFailedError as error:
        raise UserError(f"{NEEDED}: {browser} does not start") from error


def _size(figure: go.Figure, path: Path) -> dict[str, float]:
    return {"width": figure.layout.width or WIDTH, "scale": SCALE if path.suffix == ".png" else 1}


def _as_printed(figure: go.Figure) -> go.Figure:
    """Return a figure without the lines that are hidden until a reader clicks on them."""
    return go.Figure([trace for trace in figure.data if trace.visible != "legendonly"], figure.layout)


def _named(runs: Sequence[Run], metrics: Sequence[str]) -> Iterator[tuple[str, Plot, go.Figure]]:
    """Yield all figures with names for their files, such as "digits_mlp-loss_over_time"."""
    seen: Counter[str] = Counter()
    for table in tables(runs, metrics):
        problem = re.sub(r"[^\w.,=()-]+", "_", table.problem)
        seen[problem] += 1
        # A problem may have several tables, such as one without a target.
        prefix = problem if seen[problem] == 1 else f"{problem}-{seen[problem]}"
        yield from ((f"{prefix}-{plot.name}", plot, figure) for plot, figure in drawn(table))
