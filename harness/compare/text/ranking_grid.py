"""Lays out the ranking of a table: the order of its lines, the columns that it needs, and its lines in bold."""

import re
from collections.abc import Sequence
from dataclasses import replace

from rich.table import Table as Grid

from harness.compare.ranking.rows import RankingTable, Row
from harness.compare.ranking.unnamed import find_unnamed_settings
from harness.compare.reading.labels import drop_settings, drop_unit, find_shared_settings, format_value
from harness.compare.reading.options import name_option, spell_label
from harness.compare.reading.settings import ClassName
from harness.compare.text.columns import (
    BATCH,
    HEADERS,
    MFU,
    NONE,
    PRODUCT,
    REMARKS,
    SENT,
    SPEEDUP_ERRORS,
    TAKEN_AT,
    TEST_LOSS,
    format_line,
    format_metrics,
    name_time,
)
from harness.compare.text.grids import BOLD, lay_out_grid
from harness.compare.verdict.contests import KINDS, hold_contests, list_map_contests, list_races
from harness.compare.verdict.recommendations import list_recommendations
from harness.terminal.numbers import TIME_UNITS, choose_unit, round_to_digits

RECORDED_BY_SOME = ("tokens/s", TEST_LOSS, "memory", MFU)  # a table has such a column only if it can fill it


def lay_out_ranking(table: RankingTable, joins_twins: bool = False) -> Grid:
    """Return a table's ranking in columns: a line for each cell or, with `joins_twins`, for each pair of twins."""
    unit = choose_time_unit(table)
    undecided = _find_undecided_cells(table)
    setting_columns = _format_settings(table)
    rows, ranks = _order_by_condition(table)
    shared_settings = find_shared_settings([spell_label(row.name, row.first_cell.first_run) for row in rows])
    advised = _find_advised_cells(table)
    has_missed = any(line.missed_loss is not None for line in table.lines)
    lines = {}  # the texts of each printed line, by the headers of their columns
    for row in rows:
        for line in row.lines:
            cell_id = id(line.cell)
            shown = replace(line, rank=ranks[cell_id]) if cell_id in ranks else line
            texts = format_line(row, shown, table, unit, cell_id in undecided, has_missed, setting_columns[cell_id])
            texts["algorithm"] = drop_settings(texts["algorithm"], shared_settings).replace(",", ", ")
            # A real cell with several twins is in several rows. Its key is the same in each, so it is listed once.
            lines[id(row.twins.real), cell_id, line.key] = texts | format_metrics(line, table.metrics)
    ordered = list(lines.values())
    if joins_twins:
        pairs = zip(ordered[::2], ordered[1::2], strict=True)  # each real line is followed by its simulated twin
        ordered = [_join_twins(real, simulated, table, unit) for real, simulated in pairs]
    cell_ids = [cell_id for _, cell_id, _ in lines][:: 2 if joins_twins else 1]
    blown_up = {id(line.cell) for line in table.lines if line.cell.has_blown_up}
    with_results = [texts for texts, cell_id in zip(ordered, cell_ids, strict=True) if cell_id not in blown_up]
    needless = dict.fromkeys(_find_needless_columns(ordered, with_results), "")
    grid = lay_out_grid([texts | needless for texts in ordered])
    for grid_row, cell_id in zip(grid.rows, cell_ids, strict=True):
        if cell_id in advised:
            grid_row.style = BOLD
    return grid


def _find_needless_columns(lines: Sequence[dict[str, str]], with_results: Sequence[dict[str, str]]) -> list[str]:
    """Return the headers of the columns that tell nothing, or that some of the lines `with_results` cannot fill."""
    headers = [header for header in RECORDED_BY_SOME if not all(texts.get(header) for texts in with_results)]
    if len({texts[BATCH] for texts in lines} - {""}) < 2:
        headers.append(BATCH)
    usual_texts = {TAKEN_AT: "target", HEADERS["data"]: NONE, **dict.fromkeys(SENT, NONE)}
    for header, usual in usual_texts.items():
        if all(texts.get(header, "") in ("", usual) for texts in lines):
            headers.append(header)
    return headers


def _find_advised_cells(table: RankingTable) -> set[int]:
    """Return the ids of the cells that the conclusion recommends: one for each value of the swept conditions."""
    recommendations = list_recommendations(table, table.rows[0].first_cell.kind)  # of the real runs, if there are any
    return {id(choice.advised.cell) for choice in recommendations if choice.advised}


def _join_twins(real: dict[str, str], simulated: dict[str, str], table: RankingTable, unit: str) -> dict[str, str]:
    """Return the texts of a real line, followed by its twin's time and speedup, and their errors."""
    machine = simulated["hardware"]
    errors = ("error", *SPEEDUP_ERRORS.values())
    texts = {header: text for header, text in real.items() if header not in ("hardware", *errors)}
    texts[f"{machine}\nvirtual {unit}"] = f"{simulated[REMARKS]} {simulated[name_time(table)]}".strip()
    texts["error"] = simulated.get("error", "")
    texts[f"{machine}\nspeedup"] = simulated[PRODUCT].partition(" = ")[0]  # "1.80" of "1.80 = 2.00 x 0.90"
    return texts | {header: simulated.get(header, "") for header in errors}


def choose_time_unit(table: RankingTable) -> str:
    """Return the time unit in which the shortest time of a table is at least 1."""
    times_s = []
    for row in table.rows:
        times_s += [line.reach.time_s for line in row.lines if line.reach.time_s]
    return choose_unit(min(times_s, default=1.0), TIME_UNITS)[0]


def _find_undecided_cells(table: RankingTable) -> set[int]:
    """Return the ids of the cells that stopped too early to tell whether they beat the leader."""
    cell_ids: set[int] = set()
    for kind in KINDS:
        races = list_races(table, kind)
        for recommendation in list_recommendations(table, kind):
            races += recommendation.contest.races
        cell_ids.update(id(race.line.cell) for race in races)
    return cell_ids


def _order_by_condition(table: RankingTable) -> tuple[list[Row], dict[int, int]]:
    """Return the rows, sorted by condition if the table has a map of winners, and in that case ranks by cell id."""
    ranks: dict[int, int] = {}  # each cell's rank under its own condition
    places: dict[int, int] = {}  # each cell's position over all conditions
    for kind in KINDS:
        if not list_map_contests(table, kind):
            continue
        for contest in hold_contests(table, kind):
            for rank, line in enumerate(contest.standing, start=1):
                ranks.setdefault(id(line.cell), rank)
                places.setdefault(id(line.cell), len(places))
    rows = list(table.rows)
    if ranks:
        rows.sort(key=lambda row: (row.real is None, places.get(id(row.first_cell), 0)))  # rows with real runs first
    return rows, ranks


def _format_settings(table: RankingTable) -> dict[int, dict[str, str]]:
    """Return the columns of the settings that differ between rows and are not in their names, by the cell's id."""
    unnamed = find_unnamed_settings(table)
    names = sorted(set().union(*unnamed.values()))
    columns: dict[int, dict[str, str]] = {}
    for line in table.lines:
        cell_id = id(line.cell)
        values = unnamed[cell_id]
        columns[cell_id] = {}
        for name in names:
            header = re.sub("[._]", "\n", drop_unit(name).removeprefix("algorithm."), count=1)  # in two lines
            value = values.get(name, "")
            if isinstance(value, float):
                value = round_to_digits(value, 4)
            elif isinstance(value, ClassName):
                value = name_option(name, line.cell.first_run)
            columns[cell_id][header] = format_value(name, value)
    return columns
