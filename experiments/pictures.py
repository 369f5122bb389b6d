"""Writes the pictures of experiments as SVG files that contain the numbers they show.

A browser draws the pictures, and the widths of letters depend on its fonts, so two machines never write identical
files. The numbers inside are the same on every machine.
"""

import json
from collections.abc import Sequence
from html import escape, unescape
from pathlib import Path
from typing import Any

import plotly.graph_objects as go

from harness.compare.reports import export
from harness.compare.reports.report import page
from harness.errors import UserError

BEGIN = "<metadata>"
END = "</metadata>"
PANEL_PIXELS = 720  # the width of a single panel on a page
TEXT_STYLE = "white-space: pre-line; max-width: 62em"


def save(figure: go.Figure, path: Path) -> None:
    """Write a figure as SVG.

    Raises:
        UserError: without Kaleido, or without a browser that it can use.
    """
    export.save({path: figure})
    svg = path.read_text(encoding="utf-8")
    start = svg.index(">") + 1  # the end of the opening tag
    metadata = f"{BEGIN}{escape(figure.to_json(), quote=False)}{END}"
    path.write_text(f"{svg[:start]}{metadata}{svg[start:]}\n", encoding="utf-8")


def numbers(path: Path) -> dict[str, Any]:
    """Return the figure that a picture shows, as Plotly's JSON."""
    _, _, after_begin = path.read_text(encoding="utf-8").partition(BEGIN)
    return json.loads(unescape(after_begin.partition(END)[0]))


def publish(figure: go.Figure, title: str, words: str, path: Path, method: Sequence[str] = ()) -> list[Path]:
    """Write a figure as a page that works offline and, if Kaleido and a browser are there, as SVG. Return the files.

    Args:
        title, words: the text above the figure, in plain text.
        path: the path of the files, without a suffix.
        method: paragraphs of plain text below the figure.
    """
    size = f"height: {figure.layout.height:.0f}px; max-width: {figure.layout.width or PANEL_PIXELS:.0f}px"
    body = [f'<p style="{TEXT_STYLE}">{escape(words)}</p>', f'<div id="figure0" style="{size}"></div>']
    if method:
        body.append("<h2>Method</h2>")
    for paragraph in method:
        body.append(f'<p style="{TEXT_STYLE}">{escape(paragraph)}</p>')
    fluid = go.Figure(figure)
    fluid.layout.width = None  # a figure without a width shrinks to fit the window
    html_path = path.with_suffix(".html")
    html_path.write_text(page(title, body, [fluid.to_json()]), encoding="utf-8")
    try:
        save(figure, path.with_suffix(".svg"))
    except UserError:
        return [html_path]
    return [html_path, path.with_suffix(".svg")]
