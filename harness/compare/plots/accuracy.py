"""Plots the simulator's accuracy: predicted against measured times, and the signed error against workers."""

from collections.abc import Sequence
from dataclasses import replace

import plotly.graph_objects as go

from harness.compare.grouping.machines import ANOTHER
from harness.compare.plots import captions
from harness.compare.plots.lines import Line, agreement, lines
from harness.compare.plots.looks import Look, series, twins, workers_axis
from harness.compare.plots.selection import Selection
from harness.compare.plots.style import GREY, PlotAxis, unit
from harness.compare.ranking.errors import TOLERANCE, predicted
from harness.compare.ranking.rows import RankingTable

QUANTITY = "time_per_epoch"  # runs of scripts use their time per step instead
WITHIN = 0.1  # the band around the diagonal spans this fraction to each side


def predicted_and_measured(table: RankingTable) -> go.Figure | None:
    """Plot the simulated time per epoch against the real one. They are equal on the diagonal."""
    shown = []
    times_s = {}
    all_times_s: list[float] = []
    for look in twins(table):  # a `Look` is a cell with its name and style; here it stands for a pair of twins
        pair_s = _read_epoch_times(look)
        if pair_s and predicted(look.row.last_cell).runs:
            shown.append(look)
            times_s[id(look)] = pair_s
            all_times_s.extend(pair_s)
    if not shown:
        return None
    unit_name, unit_s = unit(all_times_s)
    are_all_other_machines = all(look.is_another_machine for look in shown)
    do_workers_vary = len({look.cell.num_workers for look in shown}) > 1
    drawn = []
    for group in series(shown):
        real = []
        simulated = []
        labels = []
        for look in group:
            real_s, simulated_s = times_s[id(look)]
            real.append(real_s / unit_s)
            simulated.append(simulated_s / unit_s)
            labels.append(_label_point(look, do_workers_vary))
        first = group[0]
        name_of_pair = first.pair
        if first.is_another_machine and not are_all_other_machines:
            name_of_pair += f" ({ANOTHER})"
        points = Line(real, simulated, name_of_pair, first.tint, "", "filled", labels=labels, symbol=first.symbol)
        drawn.append(replace(points, are_labels_optional=all(map(_is_undisturbed, group))))
    period = "a step" if table.period == "step" else "an epoch"
    x = PlotAxis(f"real time of {period} ({unit_name})", log=True)
    y = PlotAxis(f"simulated (virtual {unit_name})", log=True)
    title = f"A model of {ANOTHER} against real time" if are_all_other_machines else "Simulated against real time"
    remarks = [captions.WORKERS] if do_workers_vary else []
    if not all(map(_is_undisturbed, shown)):
        remarks.append(captions.DISTURBED)
    caption = f"Each point compares the real time of {period} with that of its simulated twin."
    figure = captions.add_caption(agreement(drawn, x, y, title, WITHIN, remarks), caption)
    return _select_cells(table, shown).noted(figure)


def error_over_workers(table: RankingTable) -> go.Figure | None:
    """Plot the signed error of the simulated time per epoch against the number of workers."""
    shown = []
    for look in twins(table):
        if _choose_quantity(look) in look.row.errors and not look.is_another_machine:
            shown.append(look)
    if len({look.cell.num_workers for look in shown}) < 2:
        return None
    x = workers_axis(shown)
    ends = [min(x.ticks), max(x.ticks)]
    low = [-100 * TOLERANCE] * 2
    high = [100 * TOLERANCE] * 2
    drawn = [Line(ends, [0, 0], f"right, ±{TOLERANCE:.0%}", GREY, "dot", low=low, high=high, width=1)]
    for group in series(shown):
        drawn.append(_draw_errors(group))
    errors: list[float] = []
    for line in drawn:
        errors.extend(line.y)
    room = max(10, 0.3 * (max(errors) - min(errors)))
    y = PlotAxis("error of the simulated time", limits=(min(errors) - room, max(errors) + room), suffix="%")
    period = "a step" if table.period == "step" else "an epoch"
    remarks = ["error bars: 95% intervals"] if any(line.has_error_bars for line in drawn) else []
    caption = f"Each point shows by how much the simulated time of {period} exceeds the real one."
    figure = captions.add_caption(lines(drawn, x, y, "The simulator's error", remarks=remarks), caption)
    return _select_cells(table, shown).noted(figure)


def _draw_errors(group: Sequence[Look]) -> Line:
    """Return the errors of a series in percent, with a bar at each point whose interval is known."""
    counts = []
    means = []
    low = []
    high = []
    for look in group:
        ratio = look.row.errors[_choose_quantity(look)].ratio
        mean = 100 * ratio.value - 100
        counts.append(look.cell.num_workers)
        means.append(mean)
        low.append(100 * ratio.low - 100 if ratio.is_known else mean)
        high.append(100 * ratio.high - 100 if ratio.is_known else mean)
    first = group[0]
    line = Line(counts, means, first.pair, first.tint, marks="filled", symbol=first.symbol)
    return replace(line, low=low, high=high, bars=True)


def _choose_quantity(look: Look) -> str:
    return "time_per_step" if look.cell.first_run.is_script else QUANTITY


def _label_point(look: Look, do_workers_vary: bool) -> str:
    """Return the text at a pair's point: its workers if they vary, and "!" if its real time is of disturbed runs."""
    parts = []
    if do_workers_vary:
        parts.append(str(look.cell.num_workers))
    if not _is_undisturbed(look):
        parts.append("!")
    return " ".join(parts)


def _is_undisturbed(look: Look) -> bool:
    return _choose_quantity(look) in look.row.errors  # a row has no error if all its real runs were disturbed


def _select_cells(table: RankingTable, shown: Sequence[Look]) -> Selection:
    """Return the selection of both cells of each drawn pair, with the reason why each other cell is left out."""
    shown_ids: set[int] = set()
    for look in shown:
        shown_ids.update(map(id, look.row.twins.cells))

    def is_shown(look: Look) -> bool:
        return id(look.cell) in shown_ids

    selection = Selection(table).keep(lambda look: len(look.row.lines) == 2, "there is no twin")
    selection.keep(lambda look: is_shown(look) or not look.row.is_another_machine, f"the model is of {ANOTHER}")
    selection.keep(lambda look: is_shown(look) or not look.row.first_cell.is_disturbed, "runs were disturbed")
    selection.keep(lambda look: bool(predicted(look.row.last_cell).runs), "the twin is no sound prediction")
    return selection.keep(is_shown, "no times were recorded")


def _read_epoch_times(look: Look) -> tuple[float, float] | None:
    """Return the real and the simulated seconds per epoch, or None. Disturbed runs count only if there is no other."""
    name = _choose_quantity(look)
    real_line, simulated_line = look.row.lines
    real = real_line.quantity(name)
    simulated = simulated_line.quantity(name)
    if real is None or simulated is None:
        return None
    error = look.row.errors.get(name)
    if error:  # take the real time from the error's ratio, which leaves out disturbed runs
        return simulated.value / error.ratio.value, simulated.value
    return real.value, simulated.value
