"""Prints a comparison: the fastest runs, the simulator's errors, and the runs that could not be compared."""

import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import replace
from statistics import fmean

from rich.console import Console
from rich.table import Table as Grid
from rich.text import Text

from harness import target
from harness.compare.grouping.machines import ANOTHER
from harness.compare.grouping.quantities import (
    QUANTITIES,
    average_bytes_to_target,
    global_batch,
    period,
    quantity,
    tokens_per_s,
)
from harness.compare.grouping.statistics import Interval
from harness.compare.ranking.baselines import LIMIT
from harness.compare.ranking.errors import Error
from harness.compare.ranking.lines import RANKED_BY, SCRIPT_STEP, SPEEDUPS, TARGET, Line
from harness.compare.ranking.rows import Row, Table, tables
from harness.compare.ranking.unnamed import find_unnamed_settings
from harness.compare.reading.labels import drop_settings, drop_unit, find_shared_settings, format_label, format_value
from harness.compare.reading.run import Run
from harness.compare.reading.runs import Skipped
from harness.compare.text.answer import headlines
from harness.compare.text.caveats import COMMANDS, caveats
from harness.compare.text.partners import alone, versions
from harness.compare.text.sentences import choice_sentence, coverage_sentence, deciding_sentence
from harness.compare.text.winners import describe_outcome, map_winners
from harness.compare.verdict.contests import KINDS, hold_contests, list_map_contests, list_races
from harness.compare.verdict.decisions import choices
from harness.records.accuracy import signed
from harness.terminal.commands import typed
from harness.terminal.numbers import BYTE_UNITS, TIME_UNITS, choose_unit, format_quantity, format_ratio, round_to_digits
from harness.terminal.summary import written

WIDTH = 130  # the width in characters, if the output is not a terminal
HEADERS = {"compute": "comp\n%", "comm": "comm\n%", "idle": "idle\n%", "data": "data\n%", "other": "other\n%"}
CAUSES = {"compute": "= computing", "comm": "+ exposed communication", "idle": "+ idle", "other": "+ other"}
CAUSES |= {"data": "+ data"}
LOSS = "loss at\nthe end"  # the header of the column for runs that missed their target
SPARE = {  # columns to leave out on a narrow terminal, before names are wrapped
    "memory": ("memory",),
    "bytes sent": ("sent", "sent\na step"),
    "shares of time": tuple(HEADERS.values()),
    "intervals": ("95%\ninterval",),
    "losses": (LOSS,),
}
WINNERS = "the winner under each condition, and its lead over the next"
BATCH = "global\nbatch"
# the colours of verdicts in the terminal; the HTML page uses colours for algorithms
COLOURS = {"agrees": "green", "within": "green", "off": "red"}


def show(runs: Sequence[Run], skipped: Sequence[Skipped], console: Console, metrics: Sequence[str] = ()) -> None:
    """Print all tables of a comparison, and what was skipped.

    Args:
        runs, skipped: the results of `read_runs`.
        metrics: keys of `summary.json` to show too.
    """
    width, console.width = console.width, console.width if console.is_terminal else WIDTH
    found = tables(runs, metrics)
    for table in found:
        _show_answer(table, console)
    for table in found:
        _show_table(table, console)
    if differing := versions(runs):
        _say(console, f"note: these runs differ in their versions: {differing}")
    for each in skipped:
        _say(console, f"skipped {each.directory}: {each.reason}")
    if runs:
        console.print("what the columns mean: docs/guides/compare.md", style="dim", highlight=False)
    else:
        _say(console, f"nothing to compare: name folders that `{typed('run')}` has written, such as runs")
    console.width = width


def parts(table: Table) -> Iterator[tuple[str, Grid]]:
    """Yield everything that is printed in columns, each grid with its heading."""
    yield f"ranking of {format_label(table.problem)}" if table.key else "time of each primitive", _ranking(table)
    twins = [row for row in table.rows if not row.is_another_machine]
    others = [row for row in table.rows if row.is_another_machine]
    for rows, model, word in ((twins, "simulated", "error"), (others, f"a model of {ANOTHER}", "difference")):
        if any(row.errors for row in rows):
            yield f"{model} against real", _errors(rows)
        if any(row.causes for row in rows):
            yield f"the {word} of the time per {table.period} by the workers' activity", _causes(rows, word)


def lay_out_winners(table: Table) -> Grid | None:
    """Return the map of winners in columns; None if the table has none."""
    winners = map_winners(table)
    if winners is None:
        return None
    grid = Grid(box=None, padding=(0, 2, 0, 0), pad_edge=False, header_style="dim")
    for header in ("", *winners.columns):
        grid.add_column(Text(header), overflow="fold")
    for row in winners.rows:
        texts = [row]
        for column in winners.columns:
            contest = winners.contests.get((row, column))
            texts.append(" ".join(describe_outcome(contest)).strip() if contest else "")
        grid.add_row(*map(Text, texts))
    return grid


def conclusions(table: Table) -> Iterator[str]:
    """Yield the notes below a table: the simulator's choices, and the runs that could not be compared."""
    for kind in KINDS:
        yield from (f"to decide: {deciding_sentence(race)}" for race in list_races(table, kind)[COMMANDS:])
    yield from map(choice_sentence, choices(table))
    yield from coverage_sentence(table.rows)
    yield from dict.fromkeys(alone([row.twins for row in table.rows]))  # rows of primitives share their twins
    for line in table.lines:
        yield from (f"disturbed: {run.directory}" for run in line.cell.runs if run.is_disturbed)
        yield from (f"disturbed, and replaced by a repetition: {run.directory}" for run in line.cell.replaced)


def _show_answer(table: Table, console: Console) -> None:
    _head(console, title(table))
    _show_labelled(headlines(table), console)
    winners = lay_out_winners(table)
    if winners:
        _head(console, WINNERS)
        console.print(winners)


def _show_labelled(sentences: Iterable[tuple[str, str]], console: Console) -> None:
    for label, sentence in sentences:
        console.print(Text.assemble((f"{label}:", "bold"), f" {sentence}"), soft_wrap=True)


def _show_table(table: Table, console: Console) -> None:
    for number, (heading, grid) in enumerate(parts(table)):
        _head(console, heading)
        left_out = _fit(grid, console)
        console.print(grid)
        if left_out:
            console.print(f"a wider terminal also shows {', '.join(left_out)}", style="dim", highlight=False)
        if number == 0:
            _show_labelled(caveats(table), console)
    if sentences := list(conclusions(table)):
        _say(console, "\n".join(["", *sentences]))


def _fit(grid: Grid, console: Console) -> list[str]:
    """Drop optional columns while a table is wider than the console, and return the names of the dropped ones."""
    left_out = []
    for name, headers in SPARE.items():
        others = [column for column in grid.columns if column.header not in headers]
        width = console.measure(grid, options=console.options.update(width=10_000)).maximum
        if width > console.width and len(others) < len(grid.columns):
            grid.columns = others
            left_out.append(name)
    return left_out


def _head(console: Console, text: str) -> None:
    console.print(Text(f"\n{text}", style="bold"))


def _say(console: Console, sentence: str) -> None:
    console.print(sentence, highlight=False, markup=False, soft_wrap=True)


def title(table: Table) -> str:
    """Return a table's title: its problem, and the quantity by which it is ranked."""
    problem = format_label(table.problem)
    if table.key == TARGET:
        return f"{problem}: time until {table.target}"
    if table.unit:
        has_tokens = all(quantity(line.cell, tokens_per_s) for line in table.lines)
        return f"{problem}: {'tokens' if has_tokens else table.unit} a second"
    return f"{problem}: {RANKED_BY[table.key]}"


def _grid(rows: Sequence[dict[str, str]], names: Sequence[str] = ("algorithm", "hardware")) -> Grid:
    """Return a table without its empty columns.

    Args:
        rows: cells by the headers of their columns; a header that ends in a space belongs to a left-aligned column.
        names: headers of the columns that are wrapped on a narrow terminal.
    """
    grid = Grid(box=None, padding=(0, 1, 0, 0), pad_edge=False, header_style="dim")
    headers = [header for header in rows[0] if any(row[header] for row in rows)]
    for header in headers:
        is_left = header in names or header.endswith(" ")
        grid.add_column(header, justify="left" if is_left else "right", no_wrap=header not in names, overflow="fold")
    for row in rows:
        texts = [format_label(row[header]) if header in names else row[header] for header in headers]
        grid.add_row(*(Text(text, style=_colour(text)) for text in texts))
    return grid


def _colour(text: str) -> str:
    return next((colour for verdict, colour in COLOURS.items() if f"% {verdict}" in text), "")


def _ranking(table: Table) -> Grid:
    unit = _unit(table)
    stopped = {id(race.line.cell) for kind in KINDS for race in list_races(table, kind)}
    unnamed = _format_settings(table)
    rows, ranks = _order_by_condition(table)
    shared = find_shared_settings([format_label(row.name) for row in rows])
    has_errors = any(row.error and not row.is_another_machine for row in rows)
    lines = {}
    for row in rows:
        for line in row.lines:
            shown = replace(line, rank=ranks[id(line.cell)]) if id(line.cell) in ranks else line
            texts = _line(row, shown, table, unit, id(line.cell) in stopped, unnamed[id(line.cell)])
            texts["algorithm"] = drop_settings(format_label(texts["algorithm"]), shared).replace(",", ", ")
            if not has_errors:  # the column has only marks
                texts = {"   " if header == "error" else header: text for header, text in texts.items()}
            # A real cell with several twins is listed once.
            lines[id(row.twins.real), id(line.cell), line.key] = texts | _metrics(line, table.metrics)
    if len({texts[BATCH] for texts in lines.values()} - {""}) < 2:
        for texts in lines.values():
            texts[BATCH] = ""
    return _grid(list(lines.values()))


def _order_by_condition(table: Table) -> tuple[list[Row], dict[int, int]]:
    """Return the rows, condition by condition if the table has a map, and then each cell's rank under its condition."""
    ranks: dict[int, int] = {}
    places: dict[int, int] = {}
    for kind in KINDS:
        for contest in hold_contests(table, kind) if list_map_contests(table, kind) else ():
            for rank, line in enumerate(contest.lines, start=1):
                ranks.setdefault(id(line.cell), rank)
                places.setdefault(id(line.cell), len(places))
    rows = sorted(table.rows, key=lambda row: (row.real is None, places.get(id(row.first_cell), 0)))
    return (rows if ranks else list(table.rows)), ranks


def _format_settings(table: Table) -> dict[int, dict[str, str]]:
    """Return the columns of the settings that differ between rows and are not in their names, by the cell's id."""
    unnamed = find_unnamed_settings(table)
    names = sorted(set().union(*unnamed.values()))
    columns: dict[int, dict[str, str]] = {}
    for cell, values in unnamed.items():
        columns[cell] = {}
        for name in names:
            header = re.sub("[._]", "\n", drop_unit(name).removeprefix("algorithm."), count=1)
            value = values.get(name, "")
            columns[cell][header] = format_value(name, round_to_digits(value, 4) if isinstance(value, float) else value)
    return columns


def _line(
    row: Row, line: Line, table: Table, unit: str, is_undecided: bool, settings: dict[str, str]
) -> dict[str, str]:
    rank = str(line.rank or "")
    is_first_clock = line.cell.kind == table.rows[0].lines[0].cell.kind
    metric = table.target.metric
    batch = None if line.is_primitive else global_batch(line.cell.first_run)
    is_another_machine = line.cell is row.twins.simulated and row.is_another_machine
    return {
        "#": rank if is_first_clock else "",
        "algorithm": row.name if line.cell is row.first_cell else row.alias,
        "workers": str(line.cell.num_workers),
        BATCH: f"{batch:,}" if batch else "",
        **settings,
        "hardware": line.cell.hardware,
        **_rates(line, table.unit),
        RANKED_BY[table.key].replace(" to ", " to\n"): _time(line, unit),
        " ": f"virtual {unit}" if line.cell.clock == "virtual" else unit,
        "95%\ninterval": _range(line.time, unit),
        "  ": ", ".join(filter(None, (line.reached, _mark_failure(line), "undecided" * is_undecided))),
        LOSS if metric == target.LOSS else f"{metric}\nat the end": _number(line.missed_loss),
        "error": _error_or_mark(row, line),
        ANOTHER.replace(" ", "\n"): (signed(row.error.signed) if row.error else "yes") if is_another_machine else "",
        "sim.\nrank": "" if is_first_clock or len(table.rows) == 1 else rank,
        "speedup =\nthroughput x stat.": _speedup(line),
        "* at\nvalue": _number(line.common_value),
        "    ": "short baseline" if line.cell.values(LIMIT) else "",
        **{header: f"{100 * line.shares[name]:.0f}" if name in line.shares else "" for name, header in HEADERS.items()},
        "sent\na step" if table.key == SCRIPT_STEP else "sent": _format_sent(line),
        "memory": _bytes(line.quantity("memory")),
        "MFU\n%": _percent(line.cell.values("predicted/mfu")),
    }


def _mark_failure(line: Line) -> str:
    """Return the mark of a line that blew up with a finite loss, or that did not hold its target."""
    if any(run.has_blown_up and run.status == "finished" for run in line.cell.runs):
        return "blew up"
    return "not held" if line.lost else ""


def _rates(line: Line, unit: str) -> dict[str, str]:
    """Return the columns with the work per second, if the table is ranked by it."""
    if not unit:
        return {}
    tokens = quantity(line.cell, tokens_per_s)
    return {"tokens/s": written(tokens.value) if tokens else "", f"{unit}/s": written(line.rate) if line.rate else ""}


def _number(value: float | None) -> str:
    return "" if value is None else f"{value:.3g}"


def _metrics(line: Line, keys: Sequence[str]) -> dict[str, str]:
    """Return the means of the metrics that the user asks for."""
    found = {key: line.cell.values(key) for key in keys}
    return {key.replace("/", "/\n"): f"{fmean(values):.4g}" if values else "" for key, values in found.items()}


def _error_or_mark(row: Row, line: Line) -> str:
    """Return the error against the real twin or at the nearest measured case, or the mark of a disturbed line."""
    if line.cell is row.twins.real:
        return "disturbed" if line.cell.is_disturbed else ""
    if row.is_another_machine:
        return ""
    if row.error is not None:
        return signed(row.error.signed)
    if row.nearest is None:
        return ""
    near = row.nearest
    return f"{signed(near.error.signed)} at {near.num_workers}" if near.is_inside else "outside"


def _percent(shares: Sequence[float]) -> str:
    return f"{100 * fmean(shares):.3g}" if shares else ""


def _speedup(line: Line) -> str:
    values = [f"{_factor(line.speedups[name].value)}" for name in SPEEDUPS if name in line.speedups]
    mark = "!" if any(run.has_disturbed_baseline for run in line.cell.runs) else ""
    mark += "?" if line.doubt else ""
    if len(values) == len(SPEEDUPS):
        return mark + ("~" if line.has_rough_speedup else "") + "{} = {} x {}".format(*values)
    if line.common_speedups:
        speedup, efficiency = (each.value for each in line.common_speedups.values())
        mark += "~" if line.has_rough_common_value else ""
        return f"{mark}*{_factor(speedup)} = {_factor(speedup / efficiency)} x {_factor(efficiency)}"
    return f"{mark}throughput {values[0]}" if values else ""


def _factor(value: float) -> str:
    if value < 1:
        return format_ratio(value, digits=2)
    return format_ratio(value).rjust(4)


def _errors(rows: Sequence[Row]) -> Grid:
    return _grid([line for row in rows for line in _error_lines(row)])


def _error_lines(row: Row) -> Iterator[dict[str, str]]:
    """Yield the lines of the table of errors for a pair of twins, without empty ones."""
    workers = str(row.first_cell.num_workers)
    hardware = " / ".join(line.cell.hardware for line in reversed(row.lines))
    names = {"algorithm": format_label(row.name).replace(",", ", "), "workers": workers, "hardware": hardware}
    for what, text in (DIFFERENCES if row.is_another_machine else LINES).items():
        found = {name.replace("_", " "): text(row.errors[name]) if name in row.errors else "" for name in QUANTITIES}
        if any(found.values()):
            yield names | {" ": what} | found
            names = dict.fromkeys(names, "")


def _between(error: Error) -> str:
    """Return the ends of an error's interval."""
    is_shown = error.ratio.is_known and not error.is_exact
    return f"{signed(error.ratio.low - 1)} to {signed(error.ratio.high - 1)}" if is_shown else ""


def _judged(error: Error) -> str:
    """Format an error with its verdict, if it has one."""
    if error.is_exact and error.signed == 0:
        return "equal"
    return signed(error.signed) + ("" if error.missing_runs else f" {error.verdict}")


LINES: dict[str, Callable[[Error], str]] = {  # the lines that each pair of twins has in the table of errors
    "error": _judged,
    "95% interval": _between,
    "real runs vary": lambda error: signed(error.spread).lstrip("+") if error.spread and not error.is_exact else "",
}
DIFFERENCES: dict[str, Callable[[Error], str]] = {  # a model of another machine gets no verdict
    "difference": lambda error: signed(error.signed),
    "95% interval": _between,
}


def _causes(rows: Sequence[Row], word: str) -> Grid:
    return _grid(
        [
            {
                "algorithm": row.name,
                "workers": str(row.first_cell.num_workers),
                "hardware": row.last_cell.hardware,
                word: signed(row.errors[f"time_per_{period(row.first_cell)}"].signed),
                **{header: signed(row.causes[part]) if part in row.causes else "" for part, header in CAUSES.items()},
            }
            for row in rows
            if row.causes
        ]
    )


def _unit(table: Table) -> str:
    """Return the time unit in which the shortest time of a table is at least 1."""
    times = [line.reach.time_s for row in table.rows for line in row.lines if line.reach.time_s]
    return choose_unit(min(times, default=1.0), TIME_UNITS)[0]


def _time(line: Line, unit: str) -> str:
    if line.time is not None:
        marks = "^" * line.has_ended_too_soon + "~" * line.is_rough
        return marks + written(line.time.value / TIME_UNITS[unit])
    if any(run.status == "diverged" for run in line.cell.runs):
        return "diverged"
    return f"> {written((line.missed_s or 0.0) / TIME_UNITS[unit])}"


def _range(interval: Interval | None, unit: str) -> str:
    """Return the ends of a time's interval; "" for a single run."""
    if interval is None or not interval.is_known:
        return ""
    return " - ".join(written(end / TIME_UNITS[unit]) for end in (interval.low, interval.high))


def _format_sent(line: Line) -> str:
    """Return the bytes until the target. In a table of such bytes, those of a whole run have a mark."""
    sent_bytes = average_bytes_to_target(line.cell)
    if sent_bytes is not None:
        return format_quantity(sent_bytes, BYTE_UNITS)
    whole = _bytes(line.quantity("bytes"))
    return f"{whole} in all" if whole and line.key == TARGET else whole


def _bytes(interval: Interval | None) -> str:
    if interval is None:
        return ""
    return format_quantity(interval.value, BYTE_UNITS)
