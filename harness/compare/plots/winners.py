"""Draws the map of winners: a tile for each condition, in the colour of the method that wins there."""

import textwrap
from collections.abc import Mapping
from typing import Any

import plotly.graph_objects as go

from harness.compare.plots.looks import colours
from harness.compare.plots.style import CHARACTER, FAINT, FONT_SIZE, INK, TEMPLATE, WIDTH, pale, text, titled
from harness.compare.ranking.rows import Table
from harness.compare.text.winners import describe_outcome, map_winners
from harness.compare.verdict.contests import Contest
from harness.compare.verdict.judge import WON

MOST_ROWS = 40  # a longer map is only printed
TILE = 0.96  # the side of a tile, as a fraction of the distance between two tiles
TILE_CHARACTERS = 22  # the most characters in a line of a tile
NAME_CHARACTERS = 30  # the same for the name of a row
GREY = "#b4b4b4"  # the tile of a condition under which the sequential baseline wins
WHITE = 0.55  # the fraction of white in a tile, on which black text must be legible


def winners(table: Table) -> go.Figure | None:
    """Plot which method wins under each condition, with its lead; None unless methods compete under two conditions."""
    winner_map = map_winners(table)
    if winner_map is None or len(winner_map.rows) > MOST_ROWS:
        return None
    colour_by_row = colours(table)
    rows = (table.family or table).rows
    colour_by_cell = {id(line.cell): colour_by_row[id(row)] for row in rows for line in row.lines}
    tiles: dict[str, list] = {"base": [], "y": [], "hovertext": []}  # each tile is a horizontal bar of Plotly
    tile_colours = []
    notes = []
    widest = 0  # the most characters in a line of a tile or a header
    tallest = 1  # the most lines of a tile or of a row's name
    for (row, column), contest in winner_map.contests.items():
        x = winner_map.columns.index(column)
        y = winner_map.rows.index(row)
        heading, detail = describe_outcome(contest)
        lines = _wrap_words(heading, TILE_CHARACTERS) + _wrap_words(detail, TILE_CHARACTERS)
        tiles["base"].append(x - TILE / 2)
        tiles["y"].append(y)
        tiles["hovertext"].append(text(contest.design.name_condition(contest.condition)))
        tile_colours.append(_choose_colour(contest, colour_by_cell))
        notes.append({"x": x, "y": y, "text": text("\n".join(lines)), "showarrow": False})
        widest = max(widest, *map(len, lines))
        tallest = max(tallest, len(lines))
    trace = tiles | {"type": "bar", "orientation": "h", "x": [TILE] * len(notes), "width": TILE, "hoverinfo": "text"}
    trace |= {"marker": {"color": tile_colours}, "showlegend": False}

    headers = [column.replace("=", "=\n") for column in winner_map.columns]
    for header in headers:
        widest = max(widest, *map(len, header.split("\n")))
    names = [_wrap_words(row, NAME_CHARACTERS) for row in winner_map.rows]
    left = 20 + CHARACTER * max((len(line) for name in names for line in name), default=0)
    tallest = max(tallest, *map(len, names))
    kinds = {contest.lines[0].cell.kind for contest in winner_map.contests.values()}
    layout: dict[str, Any] = {"template": TEMPLATE, "annotations": notes, "barmode": "overlay"}
    layout |= titled("The winner and its lead" + (" (simulated)" if kinds == {"simulated"} else ""))
    layout["margin"]["l"] = left
    layout["xaxis"] = _make_axis(headers) | {"tickangle": 0}
    layout["yaxis"] = _make_axis(["\n".join(name) for name in names]) | {"range": [len(names) - 0.5, -0.5]}
    layout["height"] = 90 + len(names) * (1.4 * FONT_SIZE * tallest + 16)
    width = left + 16 + len(winner_map.columns) * (CHARACTER * widest + 16)
    if width > WIDTH - 70:  # a page may give a figure less than a paper's column
        layout["width"] = max(width, WIDTH)
    return go.Figure([trace], layout)


def _choose_colour(contest: Contest, colour_by_cell: Mapping[int, str]) -> str:
    result = contest.result
    if result.outcome != WON:
        return FAINT
    return pale(colour_by_cell[id(result.first.cell)], WHITE) if result.first else GREY


def _wrap_words(words: str, width: int) -> list[str]:
    return textwrap.wrap(words.replace("(", " (") if len(words) > width else words, width)


def _make_axis(names: list[str]) -> dict[str, Any]:
    ticks = {"tickvals": list(range(len(names))), "ticktext": list(map(text, names)), "tickfont": {"color": INK}}
    return ticks | {"range": [-0.5, len(names) - 0.5], "showgrid": False, "showline": False, "ticks": ""}
