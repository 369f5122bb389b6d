"""Plots the simulator's accuracy: predicted against measured times, and the signed error against workers."""

from collections.abc import Sequence

import plotly.graph_objects as go

from harness.compare.grouping.machines import ANOTHER
from harness.compare.plots.lines import Line, agreement, lines
from harness.compare.plots.looks import Look, series, twins, workers_axis
from harness.compare.plots.selection import Selection
from harness.compare.plots.style import GREY, Axis, unit
from harness.compare.ranking.errors import TOLERANCE, predicted
from harness.compare.ranking.rows import Table

QUANTITY = "time_per_epoch"  # runs of scripts use their time per step instead


def predicted_and_measured(table: Table) -> go.Figure | None:
    """Plot the simulated time per epoch against the real one. They are equal on the diagonal."""
    known = [look for look in twins(table) if _epoch_s(look) and predicted(look.row.last_cell).runs]
    if not known:
        return None
    times = {id(look): _epoch_s(look) for look in known}
    name, size = unit([time_s for pair in times.values() for time_s in pair])
    drawn = []
    are_others = all(look.is_another_machine for look in known)
    for group in series(known):
        real, simulated = ([times[id(look)][clock] / size for look in group] for clock in (0, 1))
        labels = [_label(look, known) for look in group]
        first = group[0]
        name_of_pair = f"{first.pair} ({ANOTHER})" if first.is_another_machine and not are_others else first.pair
        drawn.append(Line(real, simulated, name_of_pair, first.tint, "", "filled", labels=labels, symbol=first.symbol))
    what = "a step" if table.period == "step" else "an epoch"
    x = Axis(f"real time of {what} ({name})", log=True)
    y = Axis(f"simulated (virtual {name})", log=True)
    title = f"A model of {ANOTHER} against real time" if are_others else "Simulated against real time"
    return _selection(table, known).noted(agreement(drawn, x, y, title))


def error_over_workers(table: Table) -> go.Figure | None:
    """Plot the signed error of the simulated time per epoch against the number of workers."""
    known = [look for look in twins(table) if _quantity(look) in look.row.errors and not look.is_another_machine]
    if len({look.cell.num_workers for look in known}) < 2:
        return None
    x = workers_axis(known)
    ends = [min(x.ticks), max(x.ticks)]
    low = [-100 * TOLERANCE] * 2
    high = [100 * TOLERANCE] * 2
    drawn = [Line(ends, [0, 0], f"right, ±{TOLERANCE:.0%}", GREY, "dot", low=low, high=high, width=1)]
    for group in series(known):
        ratios = [look.row.errors[_quantity(look)].ratio for look in group]
        low, mean, high = ([100 * getattr(each, end) - 100 for each in ratios] for end in ("low", "value", "high"))
        low = [end if each.is_known else value for end, value, each in zip(low, mean, ratios, strict=True)]
        high = [end if each.is_known else value for end, value, each in zip(high, mean, ratios, strict=True)]
        counts = [look.cell.num_workers for look in group]
        first = group[0]
        drawn.append(
            Line(
                counts, mean, first.pair, first.tint, marks="filled", low=low, high=high, bars=True, symbol=first.symbol
            )
        )
    errors = [error for line in drawn for error in line.y]
    room = max(10, 0.3 * (max(errors) - min(errors)))
    y = Axis("error of the simulated time", limits=(min(errors) - room, max(errors) + room), suffix="%")
    return _selection(table, known).noted(lines(drawn, x, y, "The simulator's error"))


def _quantity(look: Look) -> str:
    return "time_per_step" if look.cell.first_run.is_script else QUANTITY


def _label(look: Look, known: Sequence[Look]) -> str:
    """Return the text at a pair's point: its workers if they vary, and "!" if its real time is of disturbed runs."""
    has_workers = any(each.cell.num_workers != look.cell.num_workers for each in known)
    return f"{look.cell.num_workers}" * has_workers + "!" * (_quantity(look) not in look.row.errors)


def _selection(table: Table, known: Sequence[Look]) -> Selection:
    shown = {id(cell) for look in known for cell in look.row.twins.cells}
    chosen = Selection(table).keep(lambda look: len(look.row.lines) == 2, "there is no twin")
    chosen.keep(lambda look: id(look.cell) in shown or not look.row.is_another_machine, f"the model is of {ANOTHER}")
    chosen.keep(lambda look: id(look.cell) in shown or not look.row.first_cell.is_disturbed, "runs were disturbed")
    chosen.keep(lambda look: bool(predicted(look.row.last_cell).runs), "the twin is no sound prediction")
    return chosen.keep(lambda look: id(look.cell) in shown, "no times were recorded")


def _epoch_s(look: Look) -> tuple[float, ...]:
    """Return the real and the simulated time per epoch, or nothing. Disturbed runs count only if there is no other."""
    real, simulated = (line.quantity(_quantity(look)) for line in look.row.lines)
    if real is None or simulated is None:
        return ()
    error = look.row.errors.get(_quantity(look))
    return simulated.value / error.ratio.value if error else real.value, simulated.value
