"""The columns of the ranking: which ones a table has, and the text of each line in them.

A printed line is a dict from each column's header to its text. Columns without a heading need distinct keys too, so
their headers are one or two spaces. `lay_out_grid` drops the columns that are empty in all lines.

A cell stays empty only if its column does not apply to the line, such as a twin's error to the real run.
"""

import re
from collections.abc import Sequence
from dataclasses import replace
from statistics import fmean

from rich.table import Table as Grid

from harness import target
from harness.compare.grouping.machines import ANOTHER
from harness.compare.grouping.quantities import average_bytes_to_target, global_batch, quantity, tokens_per_s
from harness.compare.grouping.statistics import Interval
from harness.compare.ranking.best_baseline import LIMIT
from harness.compare.ranking.lines import RANKED_BY, SCRIPT_STEP, SPEEDUPS, TARGET, RankedLine
from harness.compare.ranking.rows import RankingTable, Row
from harness.compare.ranking.unnamed import find_unnamed_settings
from harness.compare.reading.labels import drop_settings, drop_unit, find_shared_settings, format_value
from harness.compare.reading.options import name_option, spell_label
from harness.compare.reading.settings import ClassName
from harness.compare.text.grids import BOLD, lay_out_grid
from harness.compare.text.partners import name_hardware
from harness.compare.text.sentences import name_marks
from harness.compare.verdict.contests import KINDS, hold_contests, list_map_contests, list_races
from harness.compare.verdict.recommendations import list_recommendations
from harness.records.accuracy import signed
from harness.terminal.caveats import SPEEDUP
from harness.terminal.numbers import BYTE_UNITS, TIME_UNITS, choose_unit, format_quantity, format_ratio, round_to_digits
from harness.terminal.summary import written

HEADERS = {"compute": "comp\n%", "comm": "comm\n%", "idle": "idle\n%", "data": "data\n%", "other": "other\n%"}
LOSS = "loss at\nthe end"  # the header of a column that a table has if some runs missed their target
FINAL_LOSS = "final\nloss"  # the same for runs without a target; unlike `LOSS`, a narrow terminal does not drop it
TEST_LOSS = "test\nloss"  # at the end of the runs
EPOCH_TIME = "time per\nepoch"  # a second time, for runs that had no target and are ranked by one that the table chose
TAKEN_AT = "speedup is\ntaken at"  # the value at which a speedup is taken, if that is not the target
BATCH = "global\nbatch"
PRODUCT = "speedup =\nthroughput x stat."
MFU = "MFU\n%"
SENT = ("sent", "sent\na step")  # the header for runs, and that for scripts
RECORDED_BY_SOME = ("tokens/s", TEST_LOSS, "memory", MFU)  # a table has such a column only if it can fill it
NONE = "0"  # the bytes of a line that sent nothing, and its share of an activity that it never had
REMARKS = "  "  # the column for marks such as "missed" or "disturbed"
SPEEDUP_ERRORS = {"time_to_target_speedup": "error of\nspeedup", "throughput_speedup": "error of\nthroughput"}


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
            texts = _format_line(row, shown, table, unit, cell_id in undecided, has_missed, setting_columns[cell_id])
            texts["algorithm"] = drop_settings(texts["algorithm"], shared_settings).replace(",", ", ")
            # A real cell with several twins is in several rows. Its key is the same in each, so it is listed once.
            lines[id(row.twins.real), cell_id, line.key] = texts | _format_metrics(line, table.metrics)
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
    texts[f"{machine}\nvirtual {unit}"] = f"{simulated[REMARKS]} {simulated[_name_time(table)]}".strip()
    texts["error"] = simulated.get("error", "")
    texts[f"{machine}\nspeedup"] = simulated[PRODUCT].partition(" = ")[0]  # "1.80" of "1.80 = 2.00 x 0.90"
    return texts | {header: simulated.get(header, "") for header in errors}


def _name_time(table: RankingTable) -> str:
    return RANKED_BY[table.key].replace(" to ", " to\n")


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


def _format_line(
    row: Row,
    line: RankedLine,
    table: RankingTable,
    unit: str,
    is_undecided: bool,
    has_missed: bool,
    settings: dict[str, str],
) -> dict[str, str]:
    """Return the texts of a line by the headers of their columns, from left to right."""
    rank = ""
    simulated_rank = ""
    if line.cell.kind == table.rows[0].first_cell.kind:  # "#" ranks the real runs, if the table has any
        rank = str(line.rank or "")
    elif len(table.rows) > 1:
        simulated_rank = str(line.rank or "")
    metric = table.target.metric
    metric_header = LOSS if metric == target.LOSS else f"{metric}\nat the end"
    sent_header = SENT[table.key == SCRIPT_STEP]
    final_value = _find_final_value(line, metric, has_missed)
    time = _format_time(line, unit)
    epoch_time = _format_epoch_time(line, unit)
    clock_unit = f"virtual {unit}" if line.cell.clock == "virtual" else unit
    algorithm = row.name if line.cell is row.first_cell else row.alias  # a twin is named only if its name differs
    return {
        "#": rank,
        "algorithm": spell_label(algorithm, line.cell.first_run),
        "workers": str(line.cell.num_workers),
        BATCH: _format_batch(line),
        **settings,
        "hardware": name_hardware(line.cell),
        **_format_rates(line, table.unit),
        _name_time(table): time,
        " ": clock_unit if time else "",
        "95%\ninterval": _format_interval(line.time, unit),
        REMARKS: _format_remarks(line, is_undecided),
        metric_header: _format_number(final_value),
        FINAL_LOSS: "" if line.final_loss is None else f"{line.final_loss:.4g}",
        TEST_LOSS: _format_test_loss(line, table, has_final_value=final_value is not None),
        EPOCH_TIME: f"{epoch_time} {clock_unit}" if epoch_time else "",
        "error": _format_error(row, line),
        ANOTHER.replace(" ", "\n"): _format_difference(row, line),
        "sim.\nrank": simulated_rank,
        PRODUCT: _format_speedup(line),
        **_format_speedup_error(row, line, table.checked_speedup),
        TAKEN_AT: _format_taken_at(line),
        **_format_shares(line),
        sent_header: _format_sent(line),
        "memory": _format_bytes(line.quantity("memory")),
        MFU: _format_percent(line.cell.values("predicted/mfu")),
    }


def _find_final_value(line: RankedLine, metric: str, has_missed: bool) -> float | None:
    """Return the mean last value of the target's metric, if the table needs it and `FINAL_LOSS` does not have it.

    Args:
        has_missed: whether any line of the table has runs that missed the target.
    """
    if metric == target.LOSS and line.final_loss is not None:
        return None
    if line.missed_loss is not None and not line.had_no_target:
        return line.missed_loss
    values = line.cell.values(metric)
    return fmean(values) if values and (has_missed or line.had_no_target) else None


def _format_test_loss(line: RankedLine, table: RankingTable, has_final_value: bool) -> str:
    """Return the mean test loss at the end; "" without a test set, or if another column has it."""
    key = "eval/loss"
    losses = line.cell.values(key)
    is_shown = key in table.metrics or (has_final_value and table.target.metric == key)
    return "" if is_shown or not losses else _format_number(fmean(losses))


def _format_batch(line: RankedLine) -> str:
    if line.is_primitive:
        return ""
    batch = global_batch(line.cell.first_run)
    return f"{batch:,}" if batch else ""


def _format_rates(line: RankedLine, unit: str) -> dict[str, str]:
    """Return the columns with the work per second, if the table is ranked by it."""
    if not unit:
        return {}
    tokens = quantity(line.cell, tokens_per_s)
    return {
        "tokens/s": written(tokens.value) if tokens else "",
        f"{unit}/s": written(line.rate) if line.rate else "",
    }


def _format_time(line: RankedLine, unit: str) -> str:
    if line.time is not None:
        return written(line.time.value / TIME_UNITS[unit])
    if line.missed_s and not _has_diverged(line):
        return f"> {written(line.missed_s / TIME_UNITS[unit])}"
    return ""  # a run that passed the target and fell back has no time, and its length is no bound


def _has_diverged(line: RankedLine) -> bool:
    return any(run.status == "diverged" for run in line.cell.runs)


def _format_epoch_time(line: RankedLine, unit: str) -> str:
    time = line.quantity("time_per_epoch") if line.cell.first_run.has_chosen_target else None
    return written(time.value / TIME_UNITS[unit]) if time else ""


def _format_interval(interval: Interval | None, unit: str) -> str:
    """Return the ends of a time's interval; "" for a single run."""
    if interval is None or not interval.is_known:
        return ""
    low = written(interval.low / TIME_UNITS[unit])
    high = written(interval.high / TIME_UNITS[unit])
    return f"{low} - {high}"


def _format_remarks(line: RankedLine, is_undecided: bool) -> str:
    """Return the words that say why a line has no result, or why its numbers are less sound than they look."""
    has_blown_up = any(run.has_blown_up and run.status == "finished" for run in line.cell.runs)
    has_missed = line.key == TARGET and line.time is None and not line.cell.has_blown_up
    lacks_baseline = any(caveat.kind == "no_baseline" for caveat in line.caveats)
    applies = {
        line.reached: True,  # such as "2 of 3 seeds"
        "diverged": _has_diverged(line),
        "blew up": has_blown_up,
        "not held": line.lost and not has_blown_up,
        "missed": has_missed and not line.lost and not is_undecided,
        "stopped too early": is_undecided,
        "never averaged" if line.has_never_averaged else "invalid": line.is_invalid,
        **dict.fromkeys(name_marks(line, SPEEDUP), not line.is_invalid),
        "rough": line.is_rough or line.has_rough_common_value,
        "rough baseline": line.has_rough_speedup and not line.is_rough,
        "earlier rule" if line.has_earlier_rule else "ended early": line.has_ended_too_soon,
        "baseline ended early": line.has_baseline_ended_too_soon and not line.has_ended_too_soon,
        "no baseline" if lacks_baseline else "short baseline": line.cell.values(LIMIT),
    }
    return ", ".join(word for word, holds in applies.items() if word and holds)


def _format_error(row: Row, line: RankedLine) -> str:
    """Return a simulated line's error, against its twin or at the nearest measured case."""
    if line.cell is row.twins.real or row.is_another_machine:
        return ""
    if row.error is not None:
        return signed(row.error.signed)
    if row.nearest is None:
        return ""
    if not row.nearest.is_inside:  # even the nearest case is too far away to tell
        return "outside"
    return f"{signed(row.nearest.error.signed)} at {row.nearest.num_workers}"


def _format_speedup_error(row: Row, line: RankedLine, name: str) -> dict[str, str]:
    """Return the column with a twin's error in one of `SPEEDUP_ERRORS`; no column if `name` is empty."""
    if not name:
        return {}
    is_twin = line.cell is row.twins.simulated and not row.is_another_machine
    text = signed(row.errors[name].signed) if is_twin and name in row.errors else ""
    return {SPEEDUP_ERRORS[name]: text}


def _format_difference(row: Row, line: RankedLine) -> str:
    """Return how far a model of another machine is from the real line, or "yes" if unknown; "" for other lines."""
    if line.cell is not row.twins.simulated or not row.is_another_machine:
        return ""
    return signed(row.error.signed) if row.error else "yes"


def list_factors(line: RankedLine) -> list[float]:
    """Return speedup, throughput and efficiency: to the target, else at the common value, else only the throughput."""
    if not line.common_speedups:
        return [line.speedups[name].value for name in SPEEDUPS if name in line.speedups]
    speedup = line.common_speedups["time_to_target"].value
    efficiency = line.common_speedups["statistical_efficiency"].value
    return [speedup, speedup / efficiency, efficiency]


def _format_speedup(line: RankedLine) -> str:
    factors = [format_factor(value) for value in list_factors(line)]
    if len(factors) == len(SPEEDUPS):
        return "{} = {:>4} x {:>4}".format(*factors)
    return f"throughput {factors[0]:>4}" if factors else ""


def _format_taken_at(line: RankedLine) -> str:
    if line.common_value is not None:
        return _format_number(line.common_value)
    return "target" if "time_to_target" in line.speedups else ""


def _format_shares(line: RankedLine) -> dict[str, str]:
    """Return the columns with the percentage of the workers' time in each activity."""
    texts = dict.fromkeys(HEADERS.values(), NONE if line.shares else "")
    for activity, header in HEADERS.items():
        if activity in line.shares:
            texts[header] = f"{100 * line.shares[activity]:.0f}"
    return texts


def _format_sent(line: RankedLine) -> str:
    """Return the bytes sent until the target, or else in the whole run, with "in all" if the table has a target."""
    sent_bytes = average_bytes_to_target(line.cell)
    if sent_bytes is not None:
        return format_quantity(sent_bytes, BYTE_UNITS)
    whole = _format_bytes(line.quantity("bytes"))
    if whole and line.key == TARGET:
        return f"{whole} in all"
    # A run that sent nothing has no key for its bytes. One that resumed without its counts has only those of an update.
    if whole or line.is_primitive or line.cell.values("comm/bytes_per_update"):
        return whole
    return "" if line.cell.has_blown_up else NONE  # a run that diverged may have no counts


def _format_metrics(line: RankedLine, keys: Sequence[str]) -> dict[str, str]:
    """Return the means of the metrics that the user asks for."""
    texts = {}
    for key in keys:
        header = key.replace("/", "/\n", 1)
        values = line.cell.values(key)
        texts[header] = f"{fmean(values):.4g}" if values else ""
    return texts


def _format_number(value: float | None) -> str:
    return "" if value is None else f"{value:.3g}"


def _format_percent(shares: Sequence[float]) -> str:
    return f"{100 * fmean(shares):.3g}" if shares else ""


def _format_bytes(interval: Interval | None) -> str:
    return "" if interval is None else format_quantity(interval.value, BYTE_UNITS)


def format_factor(value: float) -> str:
    """Return a speedup or one of its factors, such as "0.40" or "12.5"."""
    return format_ratio(value, digits=2) if value < 1 else format_ratio(value)
