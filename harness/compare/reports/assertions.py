"""Assert that results have not changed: exactly after a refactoring, or within a tolerance in CI.

Each function yields one sentence for each difference, and nothing if there is none.
"""

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from harness.compare.reading.run import ComparedRun
from harness.compare.reports.records import Record

TIMED = ("time/", "perf/")  # keys that depend on the clock
# keys that do not depend on the clock
RESULTS = ("progress/", "train/", "eval/", "ensemble/", "comm/", "stat/epochs_to_target")
IDENTITY = ("problem", "algorithm", "num_workers", "real_hardware", "simulated_hardware")  # identifies a table's row
NUMBERS = ("_s", "_speedup", "statistical_efficiency", "_bytes", "_memory", "_error")  # suffixes of the checked keys


def unequal(first: Sequence[ComparedRun], second: Sequence[ComparedRun]) -> Iterator[str]:
    """Yield differences in history rows (except times) and in `RESULTS`. Runs are paired by name and problem."""
    if len(first) == len(second) == 1:
        yield from _compare_runs(first[0], second[0])
        return
    first_by_name = _index_runs(first)
    second_by_name = _index_runs(second)
    for name in {**first_by_name, **second_by_name}:
        if name in first_by_name and name in second_by_name:
            yield from _compare_runs(first_by_name[name], second_by_name[name])
        else:
            unpaired = first_by_name.get(name) or second_by_name[name]
            yield f"{unpaired.directory} has no run of the same name on the other side"


def departures(now: Sequence[Record], then: Sequence[Record], tolerance: float) -> Iterator[str]:
    """Yield the differences between the rows of a table and the rows of an earlier table.

    Args:
        tolerance: the allowed relative difference. For the simulator's errors it applies to the ratio simulated / real.
    """
    rows = {_identify_row(record): record for record in now}
    for record in then:
        row = rows.get(_identify_row(record))
        if row is None:
            yield f"{_describe_row(record)}: no such row now"
            continue
        for change in _compare_records(row, record, tolerance):
            yield f"{_describe_row(record)}: {change}"


def _index_runs(runs: Sequence[ComparedRun]) -> dict[tuple, ComparedRun]:
    """Return the runs by problem, name, and the number of earlier runs of the same name."""
    runs_by_name: dict[tuple, ComparedRun] = {}
    counts: Counter[tuple[str, str]] = Counter()
    for run in runs:
        name = (run.problem, run.name)
        runs_by_name[(*name, counts[name])] = run
        counts[name] += 1
    return runs_by_name


def _compare_runs(first: ComparedRun, second: ComparedRun) -> Iterator[str]:
    names = f"{first.directory} and {second.directory}"
    if len(first.rows) != len(second.rows):
        yield f"{names}: {len(first.rows)} rows and {len(second.rows)} rows"
    differing: dict[str, list[int]] = {}
    for place, (first_row, second_row) in enumerate(zip(first.rows, second.rows, strict=False)):
        for key in _list_differing_keys(first_row, second_row):
            differing.setdefault(key, []).append(place)
    for key, places in differing.items():
        place = places[0]
        values = f"{first.rows[place].get(key)} and {second.rows[place].get(key)}"
        yield f"{names}: {key} differs in {len(places)} rows, first in row {place}: {values}"
    first_results = _select_results(first)
    second_results = _select_results(second)
    for key in _list_differing_keys(first_results, second_results):
        yield f"{names}: {key} of the summary: {first_results.get(key)} and {second_results.get(key)}"


def _select_results(run: ComparedRun) -> dict[str, Any]:
    return {key: value for key, value in run.summary.items() if key.startswith(RESULTS)}


def _list_differing_keys(first: Mapping[str, Any], second: Mapping[str, Any]) -> list[str]:
    untimed_keys = [key for key in {**first, **second} if not key.startswith(TIMED)]
    return [key for key in untimed_keys if first.get(key) != second.get(key)]


def _compare_records(now: Record, then: Record, tolerance: float) -> Iterator[str]:
    for kind in ("real", "simulated"):
        if f"{kind}_missed_for_s" in now and f"{kind}_missed_for_s" not in then:
            yield f"a {kind} run misses its target, which all earlier runs reached"
    for key, old in then.items():
        if not key.endswith(NUMBERS) or key.endswith("missed_for_s"):
            continue
        new = now.get(key)
        if new is None:
            sentence = f"{key} was {old:.4g}, and is absent now"
            if "real_runs_disturbed" in now and key.endswith("_error"):
                sentence += ": real runs were disturbed"
            yield sentence
            continue
        base = 1.0 if key.endswith("_error") else 0.0  # an error e is the ratio 1 + e
        if abs(new - old) > tolerance * abs(base + old):
            yield f"{key} was {old:.4g}, is {new:.4g}"


def _identify_row(record: Record) -> tuple:
    return tuple(record.get(key) for key in IDENTITY)


def _describe_row(record: Record) -> str:
    machines = " and ".join(str(record[key]) for key in ("real_hardware", "simulated_hardware") if key in record)
    return f"{record['problem']}, {record['algorithm']} on {machines} with {record['num_workers']} workers"
