"""Draws the map of winners: a tile for each condition, in the colour of the method that wins there."""

import textwrap
from collections.abc import Mapping, Sequence
from typing import Any

import plotly.graph_objects as go

from harness.compare.plots.captions import add_caption, name_baseline
from harness.compare.plots.looks import colours
from harness.compare.plots.style import CHARACTER, FAINT, FONT_SIZE, INK, TEMPLATE, WIDTH, pale, text, titled
from harness.compare.ranking.lines import SPEEDUPS
from harness.compare.ranking.rows import RankingTable
from harness.compare.text.winners import describe_outcome, map_winners
from harness.compare.verdict.contests import Contest
from harness.compare.verdict.judge import WON

MOST_ROWS = 40  # a longer map is only printed
TILE = 0.96  # the side of a tile, as a fraction of the distance between two tiles
TILE_CHARACTERS = 22  # the most characters in a line of a tile
NAME_CHARACTERS = 30  # the same for the name of a row
GREY = "#b4b4b4"  # the tile of a condition under which the sequential baseline wins
WHITE = 0.55  # the fraction of white in a tile, on which black text must be legible


def winners(table: RankingTable) -> go.Figure | None:
    """Plot which method wins under each condition, with its lead; None unless methods compete under two conditions."""
    winner_map = map_winners(table)
    if winner_map is None or len(winner_map.rows) > MOST_ROWS:
        return None
    colour_by_row = colours(table)
    rows = (table.family or table).rows
    colour_by_cell = {id(line.cell): colour_by_row[id(row)] for row in rows for line in row.lines}
    tiles: dict[str, list] = {"base": [], "y": [], "hovertext": []}  # each tile is a horizontal bar of Plotly
    tile_colours = []
    tile_texts = []
    notes = []
    for (row, column), contest in winner_map.contests.items():
        x = winner_map.columns.index(column)
        y = winner_map.rows.index(row)
        heading, detail = describe_outcome(contest)
        tile_texts.append("\n".join(_wrap_words(heading, TILE_CHARACTERS) + _wrap_words(detail, TILE_CHARACTERS)))
        tiles["base"].append(x - TILE / 2)  # the bar's left end
        tiles["y"].append(y)
        tiles["hovertext"].append(text(contest.design.name_condition(contest.condition)))
        tile_colours.append(_choose_colour(contest, colour_by_cell))
        notes.append({"x": x, "y": y, "text": text(tile_texts[-1]), "showarrow": False})
    trace = tiles | {"type": "bar", "orientation": "h", "x": [TILE] * len(notes), "width": TILE, "hoverinfo": "text"}
    trace |= {"marker": {"color": tile_colours}, "showlegend": False}
    kinds = {contest.lines[0].cell.kind for contest in winner_map.contests.values()}
    layout: dict[str, Any] = {"template": TEMPLATE, "annotations": notes, "barmode": "overlay"}
    layout |= titled("The winner and its lead" + (" (simulated)" if kinds == {"simulated"} else ""))
    _add_axes_and_size(layout, winner_map.rows, winner_map.columns, tile_texts)
    cells = [line.cell for contest in winner_map.contests.values() for line in contest.lines]
    has_baseline = any(cell.values(SPEEDUPS["throughput"]) for cell in cells)
    rivals = f"of the methods and the {name_baseline(cells)}" if has_baseline else "method"
    return add_caption(
        go.Figure([trace], layout), f"Each tile names the fastest {rivals}, with its lead over the next."
    )


def _add_axes_and_size(layout: dict[str, Any], rows: Sequence[str], columns: Sequence[str], texts: list[str]) -> None:
    """Add the names of rows and columns to a layout, and the size in pixels at which they and the tiles' texts fit."""
    headers = [column.replace("=", "=\n") for column in columns]
    names = ["\n".join(_wrap_words(row, NAME_CHARACTERS)) for row in rows]
    column_characters = max(map(len, "\n".join(texts + headers).split("\n")))
    name_characters = max(map(len, "\n".join(names).split("\n")))
    lines_per_row = 1 + max(block.count("\n") for block in texts + names)
    layout["margin"]["l"] = 20 + CHARACTER * name_characters
    layout["xaxis"] = _make_axis(headers) | {"tickangle": 0}
    layout["yaxis"] = _make_axis(names) | {"range": [len(rows) - 0.5, -0.5]}  # the first row is at the top
    layout["height"] = 90 + len(rows) * (1.4 * FONT_SIZE * lines_per_row + 16)
    width = layout["margin"]["l"] + 16 + len(columns) * (CHARACTER * column_characters + 16)
    if width > WIDTH - 70:  # fix the width of a wide map, since a page may give a figure less than a paper's column
        layout["width"] = max(width, WIDTH)


def _choose_colour(contest: Contest, colour_by_cell: Mapping[int, str]) -> str:
    result = contest.result
    if result.outcome != WON:
        return FAINT
    return pale(colour_by_cell[id(result.first.cell)], WHITE) if result.first else GREY  # None is the baseline


def _wrap_words(words: str, width: int) -> list[str]:
    """Break a text into lines. A long one may also break before a bracket, as in "ddp(period=2)"."""
    return textwrap.wrap(words.replace("(", " (") if len(words) > width else words, width)


def _make_axis(names: list[str]) -> dict[str, Any]:
    ticks = {"tickvals": list(range(len(names))), "ticktext": list(map(text, names)), "tickfont": {"color": INK}}
    return ticks | {"range": [-0.5, len(names) - 0.5], "showgrid": False, "showline": False, "ticks": ""}
