"""The table as flat records, one for each row: CSV and JSON for pandas, and for `--assert-within`.

Keys that do not apply are absent. The suffixes `_low` and `_high` mark the ends of a 95% interval. A row has:

    problem, algorithm, num_workers, target   which row it is
    global_batch                              the samples of one update
    algorithm.*, hardware.*, data, ...        the settings that were varied, and the defaults that differ between rows
    ranked_by                                 a key of `summary.json`, `samples_per_s` or `batches_per_s`
    simulated_algorithm                       the simulated twin's name, if it has the same settings under another
    *_error, *_spread, *_verdict              the simulator's error in each quantity of `quantities.py`
    *_cause                                   the parts of `time_per_epoch_error`
    simulated_is_another_machine              true if these are only differences from another machine
    nearest_*, is_inside_measured             the nearest measured case, for a simulated row without a twin

Each twin has these keys, after `real_` or `simulated_`, and for each `--metric` its mean and its `_std` over seeds:

    rank_in_condition, ties_with_best (whether it leads under its condition, or ties with the leader)
    hardware, rank, runs, runs_reached, runs_lost, runs_disturbed
    time_s, missed_for_s, time_per_epoch_s, samples_per_s, tokens_per_s, batches_per_s, *_share, bytes, memory
    time_to_target_speedup, throughput_speedup, statistical_efficiency
    common_value, time_to_common_value_speedup, statistical_efficiency_at_common_value (if the target gives no speedup)
    baseline, baseline_settings_tried, baseline_is_tuned
    undecided (for the leader too), deciding_command, deciding_settings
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
from harness.compare.ranking.lines import TARGET, Line
from harness.compare.ranking.rows import Row, Table, tables
from harness.compare.ranking.unnamed import find_unnamed_settings
from harness.compare.reading.frames import ALWAYS_SHOWN
from harness.compare.reading.run import Run
from harness.compare.verdict.contests import KINDS, hold_contests, list_races
from harness.compare.verdict.undecided import Undecided
from harness.errors import UserError
from harness.records.canonical import to_json

Record = dict[str, Any]


def records(runs: Sequence[Run], metrics: Sequence[str] = ()) -> list[Record]:
    """Return one flat record for each row of each table, without values that do not apply.

    Args:
        metrics: keys of `summary.json` whose means to add.
    """
    flat = []
    for table in tables(runs, metrics):
        races = [race for kind in KINDS for race in list_races(table, kind)]
        standings = _list_standings(table)
        unnamed = find_unnamed_settings(table)
        for row in table.rows:
            record = _record(table, row, races)
            for line in row.lines:
                record |= standings.get(id(line.cell), {})
            flat.append(record | _list_factors(table, row) | unnamed[id(row.first_cell)])
    return flat


def require_known(metrics: Sequence[str], runs: Sequence[Run], option: str) -> None:
    """Refuse a metric for which no run has a numeric value.

    Args:
        option: the option with which the user has named the metrics, for the error message.

    Raises:
        UserError: if a metric is unknown. The message suggests the most similar key.
    """
    known = sorted({key for run in runs for key, value in run.summary.items() if isinstance(value, int | float)})
    for key in metrics:
        if runs and key not in known:
            close = get_close_matches(key, known, n=1)
            hint = f"did you mean {close[0]}?" if close else "summary.json has the keys of a run"
            raise UserError(f"{option}{key}: no run has this number: {hint}")


def write_csv(runs: Sequence[Run], path: Path, metrics: Sequence[str] = ()) -> None:
    """Write the records of runs as CSV, with a column for every key that any record has."""
    write_rows(records(runs, metrics), path)


def write_rows(rows: Sequence[Record], path: Path) -> None:
    """Write dictionaries as CSV. Text that a spreadsheet would evaluate as a formula gets an apostrophe first."""
    keys = list(dict.fromkeys(key for row in rows for key in row))
    with path.open("w", encoding="utf-8", newline="") as file:
        writer = csv.writer(file)
        writer.writerow(map(_keep_as_text, keys))
        for row in rows:
            writer.writerow(_keep_as_text(row.get(key)) for key in keys)


def _keep_as_text(value: Any) -> Any:
    is_formula = isinstance(value, str) and value.lstrip().startswith(("=", "+", "-", "@"))
    return f"'{value}" if is_formula else value


def write_json(runs: Sequence[Run], path: Path, metrics: Sequence[str] = ()) -> None:
    """Write the records of runs as a JSON list, a line for each."""
    path.write_text("[\n" + ",\n".join(map(to_json, records(runs, metrics))) + "\n]\n", encoding="utf-8")


def read_records(path: Path) -> list[Record]:
    """Return the records of a file that `write_json` has written.

    Raises:
        ValueError, OSError: if the file cannot be read.
    """
    found = json.loads(path.read_text(encoding="utf-8"))
    if not isinstance(found, list) or not all(isinstance(each, dict) and "algorithm" in each for each in found):
        raise ValueError("it holds no list of rows")
    return found


def _list_factors(table: Table, row: Row) -> Record:
    """Return a row's values of the settings that the comparison varies, except those that its labels begin with."""
    values = {}
    for design in filter(None, (table.overall_design, table.design)):
        for factor in design.factors:
            for line in row.lines:
                value = design.get_value(line.cell, factor)
                if value is not None and factor not in (*ALWAYS_SHOWN, "target"):
                    values[factor] = value
    return values


def _list_standings(table: Table) -> dict[int, Record]:
    """Return how each cell stands against the other methods under its condition, by the cell's id."""
    standings: dict[int, Record] = {}
    for kind in KINDS:
        for contest in hold_contests(table, kind):
            best = {id(line.cell) for line in (*contest.finishers[:1], *contest.tied)}
            for rank, line in enumerate(contest.lines, start=1):
                standing = {f"{kind}_rank_in_condition": rank, f"{kind}_ties_with_best": id(line.cell) in best}
                standings.setdefault(id(line.cell), standing)
    return standings


def _summarize_metrics(line: Line, keys: Sequence[str]) -> Iterator[tuple[str, float]]:
    """Yield the mean of each metric over the runs, and its standard deviation over the seeds if there are several."""
    for key in keys:
        values = line.cell.values(key)
        if values:
            yield key, fmean(values)
        deviation = measure_spread(line.cell, key).deviation
        if deviation is not None:
            yield f"{key}_std", deviation


def _record(table: Table, row: Row, races: Sequence[Undecided]) -> Record:
    found: Record = {
        "problem": table.problem,
        "ranked_by": f"{table.unit}_per_s" if table.unit else table.key or "primitives",
        "algorithm": row.name,
        "num_workers": row.first_cell.num_workers,
    }
    found |= {"target": str(table.target)} if table.key == TARGET else {}
    if table.key and (batch := global_batch(row.first_cell.first_run)):
        found["global_batch"] = batch
    found |= {"simulated_algorithm": row.alias} if row.alias else {}
    found |= {"simulated_is_another_machine": True} if row.is_another_machine else {}
    for line in row.lines:
        entries = (*_line(line), *_rates(line, table.unit), *_baseline(line, table), *_undecided(line, races))
        found |= {f"{line.cell.kind}_{key}": value for key, value in entries}
        found |= {f"{line.cell.kind}_{key}": value for key, value in _summarize_metrics(line, table.metrics)}
    named = {"time": row.error} if row.error and not row.errors else row.errors
    for name, error in named.items():
        found |= dict(_interval(f"{name}_error", error.ratio, less=1.0))
        found |= {f"{name}_spread": error.spread} if error.spread is not None else {}
        found |= {f"{name}_verdict": error.verdict}
    found |= {f"{name}_cause": part for name, part in row.causes.items()}
    if near := row.nearest:
        cell = near.twins.cells[-1]
        found |= {"nearest_algorithm": cell.algorithm, "nearest_hardware": cell.hardware}
        found |= {"nearest_num_workers": cell.num_workers, "nearest_error": near.error.signed}
        found |= {"is_inside_measured": near.is_inside}
    return found


def _line(line: Line) -> Iterator[tuple[str, Any]]:
    yield from {"hardware": line.cell.hardware, "rank": line.rank, "runs": len(line.cell.runs)}.items()
    yield "runs_reached", len(line.cell.values(line.key))
    if line.lost:
        yield "runs_lost", len(line.lost)
    if line.cell.is_disturbed:
        yield "runs_disturbed", sum(run.is_disturbed for run in line.cell.runs)
    if line.time:
        yield from _interval("time_s", line.time)
    if line.key == TARGET and line.cell.values("target/uncertainty_frac"):
        yield from {"time_uncertainty_frac": line.uncertainty, "time_is_rough": line.is_rough}.items()
    if "time_to_target" in line.speedups:
        yield "speedup_is_rough", line.has_rough_speedup
    if line.has_earlier_rule:
        yield "time_is_by_earlier_rule", True
    if line.doubt:
        yield "speedup_doubt", line.doubt
    sent_bytes = average_bytes_to_target(line.cell)
    if sent_bytes is not None:
        yield "bytes_to_target", sent_bytes
    if line.missed_s is not None:
        yield "missed_for_s", line.missed_s
    for name, speedup in line.speedups.items():
        yield from _interval(f"{name}_speedup" if name != "statistical_efficiency" else name, speedup)
    if common := line.common_speedups:
        yield from _interval("time_to_common_value_speedup", common["time_to_target"])
        yield from _interval("statistical_efficiency_at_common_value", common["statistical_efficiency"])
        yield "common_value", line.common_value
    yield from ((f"{name}_share", share) for name, share in line.shares.items())
    for name in ("time_per_epoch", "bytes", "memory"):
        if found := line.quantity(name):
            yield from _interval(name if name != "time_per_epoch" else "time_per_epoch_s", found)


def _rates(line: Line, unit: str) -> Iterator[tuple[str, float]]:
    if unit and line.rate:
        yield f"{unit}_per_s", line.rate
    if tokens := quantity(line.cell, tokens_per_s):
        yield "tokens_per_s", tokens.value


def _baseline(line: Line, table: Table) -> Iterator[tuple[str, Any]]:
    if run := next((run for run in line.cell.runs if run.baseline), None):
        assert run.baseline is not None
        yield "baseline", f"{run.baseline.algorithm} on {run.baseline.hardware}"
        for each in (each for each in table.baselines if each.is_that_of(run)):
            yield from {"baseline_settings_tried": each.tried, "baseline_is_tuned": each.is_tuned}.items()


def _undecided(line: Line, races: Sequence[Undecided]) -> Iterator[tuple[str, Any]]:
    if any(line.cell is each.cell for race in races for each in (race.line, race.leader)):
        yield "undecided", True
    for race in (race for race in races if race.line.cell is line.cell):
        yield "deciding_settings", " ".join(race.settings)
        if command := race.command:
            yield "deciding_command", command


def _interval(name: str, interval: Interval, less: float = 0.0) -> Iterator[tuple[str, float]]:
    yield name, interval.value - less
    if interval.is_known:
        yield f"{name}_low", interval.low - less
        yield f"{name}_high", interval.high - less
