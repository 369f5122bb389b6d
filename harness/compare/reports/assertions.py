"""Assert that results have not changed: exactly after a refactoring, or within a tolerance in CI.

Each function yields one sentence for each difference, and nothing if there is none.
"""

from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from harness.compare.reading.run import Run
from harness.compare.reports.records import Record

TIMED = ("time/", "perf/")  # keys that depend on the clock
# keys that do not depend on the clock
RESULTS = ("progress/", "train/", "eval/", "ensemble/", "comm/", "stat/epochs_to_target")
IDENTITY = ("problem", "algorithm", "num_workers", "real_hardware", "simulated_hardware")  # identifies a table's row
# Suffixes of the keys that are checked.
NUMBERS = ("_s", "_speedup", "statistical_efficiency", "_bytes", "_memory", "_error")


def unequal(first: Sequence[Run], second: Sequence[Run]) -> Iterator[str]:
    """Yield differences in history rows (except times) and in `RESULTS`. Runs are paired by name and problem."""
    if len(first) == len(second) == 1:
        yield from _unequal(first[0], second[0])
        return
    ours = _named_runs(first)
    theirs = _named_runs(second)
    for name in {**ours, **theirs}:
        if name in ours and name in theirs:
            yield from _unequal(ours[name], theirs[name])
        else:
            yield f"{(ours.get(name) or theirs[name]).directory} has no run of the same name on the other side"


def departures(now: Sequence[Record], then: Sequence[Record], tolerance: float) -> Iterator[str]:
    """Yield the differences between the rows of a table and the rows of an earlier table.

    Args:
        tolerance: the allowed relative difference. For the simulator's errors it applies to the ratio simulated / real.
    """
    rows = {_identity(record): record for record in now}
    for record in then:
        if (row := rows.get(_identity(record))) is None:
            yield f"{_named(record)}: no such row now"
        else:
            yield from (f"{_named(record)}: {change}" for change in _departures(row, record, tolerance))


def _named_runs(runs: Sequence[Run]) -> dict[tuple, Run]:
    """Return the runs by problem, name, and the number of earlier runs of the same name."""
    names = [(run.problem, run.name) for run in runs]
    return {(*name, names[:place].count(name)): run for place, (name, run) in enumerate(zip(names, runs, strict=True))}


def _unequal(first: Run, second: Run) -> Iterator[str]:
    names = f"{first.directory} and {second.directory}"
    if len(first.rows) != len(second.rows):
        yield f"{names}: {len(first.rows)} rows and {len(second.rows)} rows"
    differing: dict[str, list[int]] = {}
    for place, (row, other) in enumerate(zip(first.rows, second.rows, strict=False)):
        for key in _differing(row, other):
            differing.setdefault(key, []).append(place)
    for key, places in differing.items():
        values = f"{first.rows[places[0]].get(key)} and {second.rows[places[0]].get(key)}"
        yield f"{names}: {key} differs in {len(places)} rows, first in row {places[0]}: {values}"
    results = [{key: run.summary[key] for key in run.summary if key.startswith(RESULTS)} for run in (first, second)]
    for key in _differing(*results):
        yield f"{names}: {key} of the summary: {results[0].get(key)} and {results[1].get(key)}"


def _differing(row: Mapping[str, Any], other: Mapping[str, Any]) -> list[str]:
    return [key for key in {**row, **other} if not key.startswith(TIMED) and row.get(key) != other.get(key)]


def _departures(now: Record, then: Record, tolerance: float) -> Iterator[str]:
    for kind in ("real", "simulated"):
        if f"{kind}_missed_for_s" in now and f"{kind}_missed_for_s" not in then:
            yield f"a {kind} run misses its target, which all earlier runs reached"
    for key, old in then.items():
        if not key.endswith(NUMBERS) or key.endswith("missed_for_s"):
            continue
        if (new := now.get(key)) is None:
            why = ": real runs were disturbed" if "real_runs_disturbed" in now and key.endswith("_error") else ""
            yield f"{key} was {old:.4g}, and is absent now{why}"
            continue
        base = 1.0 if key.endswith("_error") else 0.0  # an error e is the ratio 1 + e
        if abs(new - old) > tolerance * abs(base + old):
            yield f"{key} was {old:.4g}, is {new:.4g}"


def _identity(record: Record) -> tuple:
    return tuple(record.get(key) for key in IDENTITY)


def _named(record: Record) -> str:
    machines = " and ".join(str(record[key]) for key in IDENTITY[3:] if key in record)
    return f"{record['problem']}, {record['algorithm']} on {machines} with {record['num_workers']} workers"
