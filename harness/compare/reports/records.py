"""The table as flat records, one for each row: CSV and JSON for pandas, and for `--assert-within`.

Keys that do not apply are absent. The suffixes `_low` and `_high` mark the ends of a 95% interval or, for the
speedups of one seed, of the interval from its noise. A row has:

    problem, algorithm, num_workers, target   which row it is
    target_reason                             why a table without a target has chosen this one, or none
    option.algorithm, .hardware, .problem     their names without settings, as on W&B; of twins, those of the real one
    global_batch                              the samples of one optimizer step
    algorithm.*, hardware.*, data, ...        the settings that were varied, and the defaults that differ between rows
    ranked_by                                 a key of `summary.json`, `samples_per_s` or `batches_per_s`
    simulated_algorithm                       the simulated twin's name, if it has the same settings under another
    *_error, *_spread, *_verdict              the simulator's error in each quantity of `quantities.py`
    *_cause                                   the parts of `time_per_epoch_error`
    simulated_is_another_machine              true if these are only differences from another machine
    nearest_*, is_inside_measured             the nearest measured case, for a simulated row without a twin

Each twin has these keys, after `real_` or `simulated_`, and for each `--metric` its mean and its `_std` over seeds:

    rank_in_condition, ties_with_best (whether it leads under its condition, or the leader does not beat it)
    outcome (won, tied, undecided or lost under its condition, where the sequential baseline competes too)
    hardware, rank, runs, runs_reached, runs_lost, runs_disturbed
    caveat_kinds, caveats (the kinds and the sentences of `run/caveats`, separated by "; ")
    time_s, missed_for_s, time_per_epoch_s, samples_per_s, tokens_per_s, batches_per_s, *_share, bytes, memory
    time_to_target_speedup, throughput_speedup, statistical_efficiency, final_loss (if the runs had no target)
    common_value, time_to_common_value_speedup, statistical_efficiency_at_common_value (if no set target gives one)
    baseline, baseline_settings_tried, baseline_is_tuned
    undecided (a run stopped too early; for the leader too), deciding_command, deciding_settings
    time_uncertainty_frac (the largest of its runs), time_is_rough, speedup_is_rough
    time_is_by_earlier_rule, speedup_doubt (why it cannot be believed), bytes_to_target (`bytes` are the whole run's)
"""

import csv
import json
from collections.abc import Iterator, Sequence
from difflib import get_close_matches
from pathlib import Path
from statistics import fmean
from typing import Any

from harness.compare.grouping.quantities import (
    average_bytes_to_target,
    global_batch,
    measure_spread,
    quantity,
    tokens_per_s,
)
from harness.compare.grouping.statistics import Interval
from harness.compare.ranking.lines import COMMON_VALUE, TARGET, RankedLine
from harness.compare.ranking.rows import RankingTable, Row, tables
from harness.compare.ranking.unnamed import find_unnamed_settings
from harness.compare.reading.frames import ALWAYS_SHOWN
from harness.compare.reading.run import ComparedRun
from harness.compare.verdict.contests import KINDS, hold_contests, list_races
from harness.compare.verdict.undecided import Undecided
from harness.environment.whole_files import replace_text, replace_whole
from harness.errors import UserError
from harness.records.canonical import to_json

Record = dict[str, Any]


def records(runs: Sequence[ComparedRun], metrics: Sequence[str] = (), *, chooses_targets: bool = True) -> list[Record]:
    """Return one flat record for each row of each table, without values that do not apply.

    Args:
        metrics: keys of `summary.json` whose means to add.
        chooses_targets: whether a table without a target takes one.
    """
    flat = []
    for table in tables(runs, metrics, chooses_targets=chooses_targets):
        races: list[Undecided] = []  # the cells that stopped too early to have lost their contest
        for kind in KINDS:
            races += list_races(table, kind)
        standings = _list_standings(table)
        unnamed = find_unnamed_settings(table)
        for row in table.rows:
            record = _build_record(table, row, races)
            for line in row.lines:
                record |= standings.get(id(line.cell), {})
            flat.append(record | _list_factors(table, row) | unnamed[id(row.first_cell)])
    return flat


def require_known(metrics: Sequence[str], runs: Sequence[ComparedRun], option: str) -> None:
    """Refuse a metric for which no run has a numeric value.

    Args:
        option: the option with which the user has named the metrics, for the error message.

    Raises:
        UserError: if a metric is unknown. The message suggests the most similar key.
    """
    numeric_keys = set()
    for run in runs:
        numeric_keys |= {key for key, value in run.summary.items() if isinstance(value, int | float)}
    sorted_keys = sorted(numeric_keys)
    for key in metrics:
        if runs and key not in sorted_keys:
            close = get_close_matches(key, sorted_keys, n=1)
            hint = f"did you mean {close[0]}?" if close else "summary.json has the keys of a run"
            raise UserError(f"{option}{key}: no run has this number: {hint}")


def write_csv(runs: Sequence[ComparedRun], path: Path, metrics: Sequence[str] = ()) -> None:
    """Write the records of runs as CSV, with a column for every key that any record has."""
    write_rows(records(runs, metrics), path)


def write_rows(rows: Sequence[Record], path: Path) -> None:
    """Write dictionaries as CSV. Text that a spreadsheet would evaluate as a formula gets an apostrophe first."""
    keys: dict[str, None] = {}  # an ordered set
    for row in rows:
        keys |= dict.fromkeys(row)
    with replace_whole(path) as aside, aside.open("w", encoding="utf-8", newline="") as file:
        writer = csv.writer(file)
        writer.writerow(map(_keep_as_text, keys))
        for row in rows:
            writer.writerow(_keep_as_text(row.get(key)) for key in keys)


def _keep_as_text(value: Any) -> Any:
    if isinstance(value, str) and value.lstrip().startswith(("=", "+", "-", "@")):
        return f"'{value}"
    return value


def write_json(runs: Sequence[ComparedRun], path: Path, metrics: Sequence[str] = ()) -> None:
    """Write the records of runs as a JSON list, a line for each."""
    replace_text(path, "[\n" + ",\n".join(map(to_json, records(runs, metrics))) + "\n]\n")


def read_records(path: Path) -> list[Record]:
    """Return the records of a file that `write_json` has written.

    Raises:
        ValueError, OSError: if the file cannot be read.
    """
    rows = json.loads(path.read_text(encoding="utf-8"))
    if not isinstance(rows, list) or not all(isinstance(row, dict) and "algorithm" in row for row in rows):
        raise ValueError("it holds no list of rows")
    return rows


def _list_factors(table: RankingTable, row: Row) -> Record:
    """Return a row's values of the varied settings, except for those that `_identify_row` or `_list_results` gives."""
    values = {}
    for design in (table.overall_design, table.design):
        if not design:
            continue
        for factor in design.factors:
            for line in row.lines:
                value = design.get_value(line.cell, factor)
                if value is not None and factor not in (*ALWAYS_SHOWN, "target"):
                    values[factor] = value
    return values


def _list_standings(table: RankingTable) -> dict[int, Record]:
    """Return how each cell stands against the other methods under its condition, by the cell's id."""
    standings: dict[int, Record] = {}
    for kind in KINDS:
        for contest in hold_contests(table, kind):
            is_by_ranked_time = contest.key == table.key  # if no run has held the target, throughput decides instead
            best = {id(line.cell) for line in (*contest.finishers[:1], *contest.tied)} if is_by_ranked_time else set()
            for rank, line in enumerate(contest.standing, start=1):
                standing: Record = {f"{kind}_rank_in_condition": rank, f"{kind}_ties_with_best": id(line.cell) in best}
                if is_by_ranked_time and contest.result.outcome:
                    standing[f"{kind}_outcome"] = contest.result.rate(line)
                standings.setdefault(id(line.cell), standing)
    return standings


def _summarize_metrics(line: RankedLine, keys: Sequence[str]) -> Iterator[tuple[str, float]]:
    """Yield the mean of each metric over the runs, and its standard deviation over the seeds if there are several."""
    for key in keys:
        values = line.cell.values(key)
        if values:
            yield key, fmean(values)
        deviation = measure_spread(line.cell, key).deviation
        if deviation is not None:
            yield f"{key}_std", deviation


def _build_record(table: RankingTable, row: Row, races: Sequence[Undecided]) -> Record:
    record = _identify_row(table, row)
    for line in row.lines:
        entries = dict(_list_results(line))
        entries.update(_list_rates(line, table.unit))
        entries.update(_describe_baseline(line, table))
        entries.update(_describe_races(line, races))
        entries.update(_summarize_metrics(line, table.metrics))
        for key, value in entries.items():
            record[f"{line.cell.kind}_{key}"] = value
    record.update(_list_errors(row))
    if row.nearest:
        cell = row.nearest.twins.cells[-1]
        record["nearest_algorithm"] = cell.algorithm
        record["nearest_hardware"] = cell.hardware
        record["nearest_num_workers"] = cell.num_workers
        record["nearest_error"] = row.nearest.error.signed
        record["is_inside_measured"] = row.nearest.is_inside
    return record


def _identify_row(table: RankingTable, row: Row) -> Record:
    """Return the entries that tell which row a record is, and how it is ranked."""
    ranked_by = table.key or "primitives"
    if table.unit:
        ranked_by = f"{table.unit}_per_s"
    record: Record = {
        "problem": table.problem,
        "ranked_by": ranked_by,
        "algorithm": row.name,
        "num_workers": row.first_cell.num_workers,
        **row.first_cell.first_run.options,
    }
    if table.key == TARGET:
        record["target"] = str(table.target)
    if table.first_run.target_reason:
        record["target_reason"] = table.first_run.target_reason
    if table.key:
        batch = global_batch(row.first_cell.first_run)
        if batch:
            record["global_batch"] = batch
    if row.alias:
        record["simulated_algorithm"] = row.alias
    if row.is_another_machine:
        record["simulated_is_another_machine"] = True
    return record


def _list_errors(row: Row) -> Iterator[tuple[str, Any]]:
    """Yield the simulator's errors in a row, and their causes."""
    errors = row.errors
    if row.error and not errors:  # a communication primitive, for example, has only the error of its ranked time
        errors = {"time": row.error}
    for name, error in errors.items():
        yield from _flatten_interval(f"{name}_error", error.ratio, subtract=1.0)  # a ratio of 1.1 is an error of 0.1
        if error.spread is not None:
            yield f"{name}_spread", error.spread
        yield f"{name}_verdict", error.verdict
    for name, part in row.causes.items():
        yield f"{name}_cause", part


def _list_results(line: RankedLine) -> Iterator[tuple[str, Any]]:  # noqa: C901 - a flat list of independent columns
    """Yield the keys and values of a twin's results, in the order of the columns."""
    yield "hardware", line.cell.hardware
    yield "rank", line.rank
    yield "runs", len(line.cell.runs)
    yield "runs_reached", len(line.cell.values(line.key))
    if line.lost:
        yield "runs_lost", len(line.lost)
    yield from _list_caveats(line)
    if line.time:
        yield from _flatten_interval("time_s", line.time)
    if line.key == TARGET and line.cell.values("target/uncertainty_frac"):
        yield "time_uncertainty_frac", line.uncertainty
        yield "time_is_rough", line.is_rough
    if "time_to_target" in line.speedups:
        yield "speedup_is_rough", line.has_rough_speedup
    if line.has_earlier_rule:
        yield "time_is_by_earlier_rule", True
    sent_bytes = average_bytes_to_target(line.cell)
    if sent_bytes is not None:
        yield "bytes_to_target", sent_bytes
    if line.missed_s is not None:
        yield "missed_for_s", line.missed_s
    if line.final_loss is not None:
        yield "final_loss", line.final_loss
    for name, speedup in line.speedups.items():
        key = name if name == "statistical_efficiency" else f"{name}_speedup"
        yield from _flatten_interval(key, speedup)
    common = line.average_common_speedups() if line.had_no_target else line.common_speedups
    if common:
        yield from _flatten_interval("time_to_common_value_speedup", common["time_to_target"])
        yield from _flatten_interval("statistical_efficiency_at_common_value", common["statistical_efficiency"])
        yield "common_value", fmean(line.cell.values(COMMON_VALUE))
    for name, share in line.shares.items():
        yield f"{name}_share", share
    for name, key in (("time_per_epoch", "time_per_epoch_s"), ("bytes", "bytes"), ("memory", "memory")):
        mean = line.quantity(name)
        if mean:
            yield from _flatten_interval(key, mean)


def _list_caveats(line: RankedLine) -> Iterator[tuple[str, Any]]:
    first_by_kind = {caveat.kind: caveat for caveat in reversed(line.caveats)}  # earlier ones overwrite later ones
    if line.caveats:
        yield "caveat_kinds", "; ".join(sorted(first_by_kind))
        yield "caveats", "; ".join(dict.fromkeys(caveat.sentence for caveat in line.caveats))
    if "disturbed" in first_by_kind:
        yield "runs_disturbed", sum(run.is_disturbed for run in line.cell.runs)
    if "doubt" in first_by_kind:
        yield "speedup_doubt", first_by_kind["doubt"].text


def _list_rates(line: RankedLine, unit: str) -> Iterator[tuple[str, float]]:
    if unit and line.rate:
        yield f"{unit}_per_s", line.rate
    token_rate = quantity(line.cell, tokens_per_s)
    if token_rate:
        yield "tokens_per_s", token_rate.value


def _describe_baseline(line: RankedLine, table: RankingTable) -> Iterator[tuple[str, Any]]:
    """Yield the entries on the baseline of the line's first run that has one."""
    for run in line.cell.runs:
        if run.baseline is None:
            continue
        yield "baseline", f"{run.baseline.algorithm} on {run.baseline.hardware}"
        for baseline in table.baselines:
            if baseline.is_that_of(run):
                yield "baseline_settings_tried", baseline.tried
                yield "baseline_is_tuned", baseline.is_tuned
        return


def _describe_races(line: RankedLine, races: Sequence[Undecided]) -> Iterator[tuple[str, Any]]:
    """Yield whether a run that stopped too early leaves a line undecided, and the settings that would decide it."""
    if any(line.cell is race.line.cell or line.cell is race.leader.cell for race in races):
        yield "undecided", True
    for race in races:
        if race.line.cell is line.cell:
            yield "deciding_settings", " ".join(race.settings)
            command = race.command
            if command:
                yield "deciding_command", command


def _flatten_interval(name: str, interval: Interval, subtract: float = 0.0) -> Iterator[tuple[str, float]]:
    yield name, interval.value - subtract
    if interval.is_known:
        yield f"{name}_low", interval.low - subtract
        yield f"{name}_high", interval.high - subtract
