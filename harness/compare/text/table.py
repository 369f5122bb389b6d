"""Prints a comparison: the fastest runs, the simulator's errors, and the runs that could not be compared.

This module decides what is printed, and in which order. `ranking_grid.py` and `error_tables.py` fill the tables.
"""

from collections.abc import Iterable, Iterator, Sequence
from copy import copy
from dataclasses import replace

from rich.cells import cell_len
from rich.console import Console
from rich.table import Column
from rich.table import Table as Grid
from rich.text import Text

from harness.compare.grouping.machines import ANOTHER
from harness.compare.grouping.quantities import quantity, tokens_per_s
from harness.compare.ranking.lines import RANKED_BY, TARGET
from harness.compare.ranking.rows import RankingTable, tables
from harness.compare.reading.labels import format_label
from harness.compare.reading.run import ComparedRun
from harness.compare.reading.runs import Skipped
from harness.compare.text.answer import headlines
from harness.compare.text.caveats import caveats
from harness.compare.text.columns import EPOCH_TIME, HEADERS, LOSS, SENT, SPEEDUP_ERRORS, TEST_LOSS
from harness.compare.text.deciding import list_urgent_races
from harness.compare.text.error_tables import KEYS, LINE_LABEL, lay_out_causes, lay_out_errors
from harness.compare.text.partners import alone, versions
from harness.compare.text.ranking_grid import lay_out_ranking
from harness.compare.text.sentences import choice_sentence, coverage_sentence, deciding_sentence
from harness.compare.text.winners import describe_outcome, map_winners
from harness.compare.verdict.contests import KINDS, list_races
from harness.compare.verdict.decisions import choices
from harness.terminal.commands import typed

WIDTH = 130  # the width in characters, if the output is not a terminal
SPARE = {  # columns to leave out on a narrow terminal, before names are wrapped
    "memory": ("memory",),
    "bytes sent": SENT,
    "shares of time": tuple(HEADERS.values()),
    "test losses": (TEST_LOSS,),
    "intervals": ("95%\ninterval",),
    "losses": (LOSS,),
    "times per epoch": (EPOCH_TIME,),
    "errors of speedups": tuple(SPEEDUP_ERRORS.values()),
}
WINNERS = "the winner of each case, and its lead over the next"


def show(
    runs: Sequence[ComparedRun], skipped: Sequence[Skipped], console: Console, metrics: Sequence[str] = ()
) -> None:
    """Print all tables of a comparison, and what was skipped.

    Args:
        runs, skipped: the results of `read_runs`.
        metrics: keys of `summary.json` to show too.
    """
    original_width = console.width
    console.width = original_width if console.is_terminal else WIDTH
    ranked = tables(runs, metrics)
    for table in ranked:
        _show_answer(table, console)
    for table in ranked:
        _show_table(table, console)
    show_omissions(runs, skipped, console)
    if runs:
        console.print("what the columns mean: docs/guides/compare.md", style="dim", highlight=False)
    else:
        _print_sentence(console, f"nothing to compare: name folders that `{typed('run')}` has written, such as runs")
    console.width = original_width


def show_omissions(runs: Sequence[ComparedRun], skipped: Sequence[Skipped], console: Console) -> None:
    """Print what no table shows: the versions in which runs differ, and the folders that were skipped."""
    differing = versions(runs)
    if differing:
        _print_sentence(console, f"note: these runs differ in their versions: {differing}")
    for folder in skipped:
        _print_sentence(console, f"skipped {folder.directory}: {folder.reason}")


def title(table: RankingTable) -> str:
    """Return a table's title: its problem, the quantity by which it is ranked, and why if its runs had no target."""
    text = f"{format_label(table.problem)}: {_name_ranked_quantity(table)}"
    reason = table.first_run.target_reason
    return f"{text} ({reason})" if reason else text


def _name_ranked_quantity(table: RankingTable) -> str:
    if table.key == TARGET:
        return f"time until {table.target}"
    if not table.unit:
        return RANKED_BY[table.key]
    if all(quantity(line.cell, tokens_per_s) for line in table.lines):
        return "tokens a second"
    return f"{table.unit} a second"


def parts(table: RankingTable, joins_twins: bool = False) -> Iterator[tuple[str, Grid]]:
    """Yield the grids of a table with their headings: first the ranking, and then the simulator's errors."""
    heading = f"ranking of {format_label(table.problem)}" if table.key else "time of each primitive"
    yield heading, lay_out_ranking(table, joins_twins)
    yield from lay_out_simulator(table)


def lay_out_simulator(table: RankingTable) -> Iterator[tuple[str, Grid]]:
    """Yield the grids of the simulator's errors with their headings."""
    twins = [row for row in table.rows if not row.is_another_machine]
    other_machines = [row for row in table.rows if row.is_another_machine]
    for rows, model, word in ((twins, "simulated", "error"), (other_machines, f"a model of {ANOTHER}", "difference")):
        if any(row.errors for row in rows):
            yield f"{model} against real", lay_out_errors(rows)
        if any(row.causes for row in rows):
            yield f"the {word} of the time per {table.period} by the workers' activity", lay_out_causes(rows, word)


def lay_out_winners(table: RankingTable) -> Grid | None:
    """Return the map of winners in columns; None if the table has none."""
    winners = map_winners(table)
    if winners is None:
        return None
    grid = Grid(box=None, padding=(0, 2, 0, 0), pad_edge=False, header_style="dim")
    for header in ("", *winners.columns):
        grid.add_column(Text(header), overflow="fold")
    for row in winners.rows:
        texts = [Text(row)]
        for column in winners.columns:
            contest = winners.contests.get((row, column))
            outcome = " ".join(describe_outcome(contest)).strip() if contest else ""
            texts.append(Text(outcome))
        grid.add_row(*texts)
    return grid


def conclusions(table: RankingTable) -> Iterator[str]:
    """Yield the notes below a table: the simulator's choices, and the runs that could not be compared."""
    for kind in KINDS:
        urgent = {id(race.line.cell) for _, race in list_urgent_races(table, kind)}  # these are among the doubts
        for race in list_races(table, kind):
            if id(race.line.cell) not in urgent:
                yield f"to decide: {deciding_sentence(race)}"
    for choice in choices(table):
        yield choice_sentence(choice)
    yield from coverage_sentence(table.rows)
    yield from dict.fromkeys(alone([row.twins for row in table.rows]))  # rows of primitives share their twins
    for line in table.lines:
        for run in line.cell.runs:
            if run.is_disturbed:
                yield f"disturbed: {run.directory}"
        for run in line.cell.replaced:
            yield f"disturbed, and replaced by a repetition: {run.directory}"


def _show_answer(table: RankingTable, console: Console) -> None:
    print_heading(console, title(table))
    show_labelled(headlines(table), console)
    winners = lay_out_winners(table)
    if winners:
        print_heading(console, WINNERS)
        console.print(winners)


def show_labelled(sentences: Iterable[tuple[str, str]], console: Console) -> None:
    """Print sentences after their labels. Further lines of a sentence stand below its first."""
    for label, sentence in sentences:
        indented = sentence.replace("\n", "\n" + " " * len(f"{label}: "))
        console.print(Text.assemble((f"{label}:", "bold"), f" {indented}"), soft_wrap=True)


def _show_table(table: RankingTable, console: Console) -> None:
    """Print the ranking (part 0) with its caveats, the tables of errors, cut to the console's width, and the notes."""
    for number, (heading, grid) in enumerate(parts(table)):
        print_heading(console, heading)
        left_out = drop_spare_columns(grid, console)
        first, *further = _split_errors(grid, console.width) if number else [grid]
        console.print(first)
        for piece in further:
            console.print()
            console.print(piece)
        if left_out:
            console.print(f"a wider terminal also shows {', '.join(left_out)}", style="dim", highlight=False)
        if number == 0:
            show_labelled(caveats(table), console)
    sentences = list(conclusions(table))
    if sentences:
        _print_sentence(console, "\n".join(["", *sentences]))


def drop_spare_columns(grid: Grid, console: Console) -> list[str]:
    """Drop optional columns while a table is wider than the console, and return the names of the dropped ones."""
    left_out = []
    for name, headers in SPARE.items():
        remaining = [column for column in grid.columns if column.header not in headers]
        if len(remaining) < len(grid.columns) and measure_width(grid) > console.width:
            grid.columns = remaining
            left_out.append(name)
    for index, column in enumerate(grid.columns):
        column._index = index  # by its old index, Rich could take a column for the last one, and cut off a character
    return left_out


def _split_errors(grid: Grid, width: int) -> list[Grid]:
    """Cut a table of errors that is too wide into pieces, each of which repeats the columns that name the rows."""
    if not any(column.header == LINE_LABEL for column in grid.columns):
        return [grid]
    keys = [column for column in grid.columns if column.header in KEYS]
    pieces: list[list[Column]] = []
    for column in grid.columns[len(keys) :]:
        if pieces and measure_width(_select_columns(grid, [*pieces[-1], column])) <= width:
            pieces[-1].append(column)
        else:
            pieces.append([*keys, column])
    return [_select_columns(grid, columns) for columns in pieces]


def _select_columns(grid: Grid, columns: Sequence[Column]) -> Grid:
    selection = copy(grid)
    selection.columns = [replace(column, _index=index) for index, column in enumerate(columns)]
    return selection


def measure_width(grid: Grid) -> int:
    """Return the characters that a grid needs without wrapping. Rich takes seconds to measure hundreds of rows."""
    width = 0
    for column in grid.columns:
        texts = [*str(column.header).split("\n"), *map(str, column.cells)]
        width += 1 + max(map(cell_len, texts))  # with one space after each column but the last
    return width - 1


def print_heading(console: Console, text: str) -> None:
    """Print a bold line after an empty one."""
    console.print(Text(f"\n{text}", style="bold"), soft_wrap=True)


def _print_sentence(console: Console, sentence: str) -> None:
    console.print(sentence, highlight=False, markup=False, soft_wrap=True)
