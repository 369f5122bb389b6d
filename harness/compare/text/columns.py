"""The columns of the ranking: their headers, and the text of one line in each of them.

A printed line is a dict from each column's header to its text. Columns without a heading need distinct keys too, so
their headers are one or two spaces. `lay_out_grid` drops the columns that are empty in all lines.

A cell stays empty only if its column does not apply to the line, such as a twin's error to the real run.
"""

from collections.abc import Sequence
from statistics import fmean

from harness import target
from harness.compare.grouping.machines import ANOTHER
from harness.compare.grouping.quantities import average_bytes_to_target, global_batch, quantity, tokens_per_s
from harness.compare.grouping.statistics import Interval
from harness.compare.ranking.best_baseline import LIMIT
from harness.compare.ranking.lines import RANKED_BY, SCRIPT_STEP, SPEEDUPS, TARGET, RankedLine
from harness.compare.ranking.rows import RankingTable, Row
from harness.compare.reading.options import spell_label
from harness.compare.text.partners import name_hardware
from harness.compare.text.sentences import name_marks
from harness.records.accuracy import signed
from harness.terminal.caveats import SPEEDUP
from harness.terminal.numbers import BYTE_UNITS, TIME_UNITS, format_quantity, format_ratio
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
NONE = "0"  # the bytes of a line that sent nothing, and its share of an activity that it never had
REMARKS = "  "  # the column for marks such as "missed" or "disturbed"
SPEEDUP_ERRORS = {"time_to_target_speedup": "error of\nspeedup", "throughput_speedup": "error of\nthroughput"}


def name_time(table: RankingTable) -> str:
    """Return the header of the time by which a table is ranked."""
    return RANKED_BY[table.key].replace(" to ", " to\n")


def format_line(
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
        name_time(table): time,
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


def format_metrics(line: RankedLine, keys: Sequence[str]) -> dict[str, str]:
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
