"""The table as flat records, one for each row: CSV and JSON for pandas, and for `--assert-within`.

Keys that do not apply are absent. The suffixes `_low` and `_high` mark the ends of a 95% interval. A row has:

    problem, algorithm, num_workers, target   which row it is
    global_batch                              the samples of one update
    algorithm.*, hardware.*, budget.*         the swept numbers, and the defaults that differ between rows
    ranked_by                                 a key of `summary.json`, `samples_per_s` or `batches_per_s`
    simulated_algorithm                       the simulated twin's name, if it has the same settings under another
    *_error, *_spread, *_verdict              the simulator's error in each quantity of `quantities.py`
    *_cause                                   the parts of `time_per_epoch_error`
    simulated_is_another_machine              true if these are only differences from another machine
    nearest_*, is_inside_measured             the nearest measured case, for a simulated row without a twin

Each twin has these keys, after `real_` or `simulated_`, and the mean of each `--metric`:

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

from harness.compare.grouping.quantities import average_bytes_to_target, global_batch, quantity, tokens_per_s
from harness.compare.grouping.statistics import Interval
from harness.compare.ranking.lines import TARGET, Line
from harness.compare.ranking.rows import Row, Table, tables
from harness.compare.ranking.sweeps import WORKERS, find_sweeps, find_unnamed_settings
from harness.compare.reading.runs import Run
from harness.compare.reading.settings import UNSET, list_settings
from harness.compare.verdict.undecided import Undecided, undecided
from harness.errors import UserError
from harness.records.canonical import to_json

Record = dict[str, Any]


def records(runs: Sequence[Run], metrics: Sequence[str] = ()) -> list[Record]:
    """Return one flat record for each row of each table, without values that do not apply.

    Args:
        metrics: keys of `summary.json` whose means to add.
    """
    found = []
    for table in tables(runs, metrics):
        races = [race for kind in ("real", "simulated") for race in undecided(table.on(kind))]
        settings = _list_differences(table)
        found += [_record(table, row, races) | settings[id(row.first_cell)] for row in table.rows]
    return found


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
    found = records(runs, metrics)
    with path.open("w", encoding="utf-8", newline="") as file:
        writer = csv.DictWriter(file, list(dict.fromkeys(key for record in found for key in record)))
        writer.writeheader()
        writer.writerows({key: _as_text(value) for key, value in record.items()} for record in found)


def _as_text(value: Any) -> Any:
    """Put an apostrophe before text that a spreadsheet would evaluate as a formula. Numbers stay numbers."""
    return f"'{value}" if isinstance(value, str) and value.lstrip().startswith(("=", "+", "-", "@")) else value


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


def _list_differences(table: Table) -> dict[int, Record]:
    """Return the swept numbers of each cell, and the other settings that its name does not show, by the cell's id."""
    found = find_unnamed_settings(table)
    swept = [each.setting for each in find_sweeps(table) if each.is_varied and each.setting != WORKERS]
    for cell in (line.cell for line in table.lines):
        own = list_settings(cell.first_run.manifest) if swept else {}
        found[id(cell)] |= {name: own[name] for name in swept if own.get(name) not in (None, UNSET)}
    return found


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
        means = {key: line.cell.values(key) for key in table.metrics}
        found |= {f"{line.cell.kind}_{key}": fmean(values) for key, values in means.items() if values}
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
