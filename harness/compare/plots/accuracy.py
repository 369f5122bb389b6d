"""Plots the simulator's accuracy: predicted against measured times, and the signed error against workers."""

import plotly.graph_objects as go

from harness.compare.errors import TOLERANCE
from harness.compare.plots.lines import Line, agreement, lines
from harness.compare.plots.looks import Look, series, twins, workers_axis
from harness.compare.plots.selection import Selection
from harness.compare.plots.style import GREY, Axis, unit
from harness.compare.ranking import Table

QUANTITY = "time_per_epoch"  # runs of scripts use their time per step instead


def predicted_and_measured(table: Table) -> go.Figure | None:
    """Plot the simulated time per epoch against the real one. They are equal on the diagonal."""
    known = _known(table)
    if not known:
        return None
    times = {id(look): _epoch_s(look) for look in known}
    name, size = unit([time_s for pair in times.values() for time_s in pair])
    drawn = []
    for group in series(known):
        real, simulated = ([times[id(look)][clock] / size for look in group] for clock in (0, 1))
        counts = [f"{look.cell.num_workers}" for look in group]
        drawn.append(Line(real, simulated, group[0].pair, group[0].tint, "", "filled", labels=counts))
    what = "a step" if table.period == "step" else "an epoch"
    x, y = Axis(f"real time of {what} ({name})", log=True), Axis(f"simulated (virtual {name})", log=True)
    return _selection(table).noted(agreement(drawn, x, y, "Predicted and measured"))


def error_over_workers(table: Table) -> go.Figure | None:
    """Plot the signed error of the simulated time per epoch against the number of workers."""
    known = _known(table)
    if len({look.cell.num_workers for look in known}) < 2:
        return None
    x = workers_axis(known)
    ends = [min(x.ticks), max(x.ticks)]
    low, high = [-100 * TOLERANCE] * 2, [100 * TOLERANCE] * 2
    drawn = [Line(ends, [0, 0], f"right, ±{TOLERANCE:.0%}", GREY, "dot", low=low, high=high, width=1)]
    for group in series(known):
        ratios = [look.row.errors[_quantity(look)].ratio for look in group]
        low, mean, high = ([100 * getattr(each, end) - 100 for each in ratios] for end in ("low", "value", "high"))
        if not all(each.is_informative for each in ratios):
            low, high = [], []
        counts = [look.cell.num_workers for look in group]
        drawn.append(Line(counts, mean, group[0].pair, group[0].tint, "solid", "filled", low=low, high=high))
    errors = [error for line in drawn for error in line.y]
    room = max(10, 0.3 * (max(errors) - min(errors)))
    y = Axis("error of the simulated time", limits=(min(errors) - room, max(errors) + room), suffix="%")
    return _selection(table).noted(lines(drawn, x, y, "The simulator's error"))


def _quantity(look: Look) -> str:
    return "time_per_step" if look.cell.runs[0].is_script else QUANTITY


def _known(table: Table) -> list[Look]:
    return [look for look in twins(table) if _quantity(look) in look.row.errors]


def _selection(table: Table) -> Selection:
    known = {id(cell) for look in _known(table) for cell in look.row.twins.cells}
    chosen = Selection(table).keep(lambda look: len(look.row.lines) == 2, "there is no twin")
    chosen.keep(lambda look: id(look.cell) in known or not look.row.lines[0].cell.is_disturbed, "runs were disturbed")
    return chosen.keep(lambda look: id(look.cell) in known, "no times were recorded")


def _epoch_s(look: Look) -> tuple[float, float]:
    """Return the real and the simulated time per epoch. Disturbed runs are left out, as in the table's error."""
    simulated = look.line.quantity(_quantity(look))
    assert simulated, "a row with an error has both times"
    return simulated.value / look.row.errors[_quantity(look)].ratio.value, simulated.value
