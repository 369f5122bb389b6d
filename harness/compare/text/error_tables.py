"""The tables of the simulator's errors: in each quantity, and by the workers' activity."""

from collections.abc import Callable, Iterator, Sequence

from rich.table import Table as Grid

from harness.compare.grouping.quantities import QUANTITIES, period
from harness.compare.ranking.errors import SPEEDUP_NAMES, Error
from harness.compare.ranking.rows import Row
from harness.compare.reading.options import spell_label
from harness.compare.text.grids import lay_out_grid
from harness.compare.text.partners import name_hardware
from harness.records.accuracy import signed

LINE_LABEL = " "  # the header of the column that says what a line of the table of errors holds
KEYS = ("algorithm", "workers", "hardware", LINE_LABEL)  # the first columns of that table, which name its lines
CAUSES = {
    "compute": "= computing",
    "comm": "+ exposed communication",
    "idle": "+ idle",
    "other": "+ other",
    "data": "+ data",
}


def lay_out_errors(rows: Sequence[Row]) -> Grid:
    """Return the table of the simulator's errors in all quantities, with a few lines for each pair of twins."""
    lines: list[dict[str, str]] = []
    for row in rows:
        lines.extend(_format_error_lines(row))
    return lay_out_grid(lines)


def lay_out_causes(rows: Sequence[Row], word: str) -> Grid:
    """Return the table that splits the error of the time per epoch or step by the workers' activity.

    Args:
        word: the header of the column with the whole error: "error", or "difference" for a model of another machine.
    """
    lines = []
    for row in rows:
        if not row.causes:
            continue
        texts = {
            "algorithm": spell_label(row.name, row.first_cell.first_run),
            "workers": str(row.first_cell.num_workers),
            "hardware": name_hardware(row.last_cell),
            word: signed(row.errors[f"time_per_{period(row.first_cell)}"].signed),
        }
        for activity, header in CAUSES.items():
            texts[header] = signed(row.causes[activity]) if activity in row.causes else ""
        lines.append(texts)
    return lay_out_grid(lines)


def _format_error_lines(row: Row) -> Iterator[dict[str, str]]:
    """Yield the lines of the table of errors for a pair of twins, without empty ones."""
    names = {
        "algorithm": spell_label(row.name, row.first_cell.first_run).replace(",", ", "),
        "workers": str(row.first_cell.num_workers),
        "hardware": " / ".join(name_hardware(line.cell) for line in reversed(row.lines)),
    }
    formats = DIFFERENCES if row.is_another_machine else LINES
    for label, format_error in formats.items():
        texts = {}
        for name in QUANTITIES:
            header = SPEEDUP_NAMES.get(name, name.replace("_", " "))
            texts[header] = format_error(row.errors[name]) if name in row.errors else ""
        if any(texts.values()):
            yield names | {LINE_LABEL: label} | texts
            names = dict.fromkeys(names, "")  # only the first line of a pair has its names


def _format_with_verdict(error: Error) -> str:
    """Format an error with its verdict, if it has one."""
    if error.is_exact and error.signed == 0:
        return "equal"
    if error.missing_runs:
        return signed(error.signed)
    return f"{signed(error.signed)} {error.verdict}"


def _format_interval(error: Error) -> str:
    """Return the ends of an error's interval."""
    if not error.ratio.is_known or error.is_exact:
        return ""
    return f"{signed(error.ratio.low - 1)} to {signed(error.ratio.high - 1)}"


def _format_spread(error: Error) -> str:
    if not error.spread or error.is_exact:
        return ""
    return signed(error.spread).lstrip("+")


def _format_difference(error: Error) -> str:
    return signed(error.signed)


LINES: dict[str, Callable[[Error], str]] = {  # the lines that each pair of twins has in the table of errors
    "error": _format_with_verdict,
    "95% interval": _format_interval,
    "real runs vary": _format_spread,
}
DIFFERENCES: dict[str, Callable[[Error], str]] = {  # a model of another machine gets no verdict
    "difference": _format_difference,
    "95% interval": _format_interval,
}
