"""The conclusions from a table: which algorithm was fastest, and whether the simulator would have chosen it."""

import math
from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial

from harness.compare.grouping.quantities import by_seed, value
from harness.compare.grouping.statistics import Interval, kendall, ratio
from harness.compare.ranking.lines import TARGET, Line
from harness.compare.ranking.rows import Row, Table
from harness.compare.verdict.undecided import undecided


@dataclass(frozen=True)
class Winner:
    """The fastest cell on one clock.

    Args:
        lead: the runner-up's time divided by the winner's, for the same work; None if they have no seed in common.
    """

    first: Line
    second: Line
    lead: Interval | None


@dataclass(frozen=True)
class Choice:
    """How well the simulator chooses an algorithm, on one machine with one number of workers.

    Args:
        rows: the algorithms that ran on both clocks.
        correlation: Kendall's tau between the orders of the simulated and the real times; None for fewer than 3 rows.
        chosen: the algorithm that is fastest in the simulation.
        best: the algorithm that is fastest on the real machine.
        regret: the chosen algorithm's real time divided by the best one's, minus 1; None if the chosen one misses its
            target.
    """

    rows: Sequence[Row]
    correlation: float | None
    chosen: Row
    best: Row
    regret: float | None


def winner(table: Table, clock: str) -> Winner | None:
    """Return the fastest cell of a clock, "real" or "simulated".

    Returns:
        The result is None if fewer than two cells reached their targets, or if the race is `undecided`.
    """
    reached = [line for row in table.rows if (line := getattr(row, clock)) and line.reach.reached]
    lines = {line.rank: line for line in reached}  # a cell with several twins has one rank
    if not table.key or len(lines) < 2 or undecided(table.on(clock)):
        return None
    first, second = (lines[rank] for rank in sorted(lines)[:2])
    return Winner(first, second, _lead(first, second))


def find_faster_baseline(table: Table, clock: str) -> Winner | None:
    """Return a clock's sequential baseline as the winner, if it beats the first row to the target; else None."""
    first = table.on(clock)[0]
    baseline = next((Line(each.cell, TARGET) for each in table.baselines if each.cell.kind == clock), None)
    if table.key != TARGET or baseline is None or not baseline.reach.reached or first.time is None:
        return None
    ids = {run.id for run in baseline.cell.runs}
    is_compared = any(run.baseline and run.baseline.id in ids for run in first.cell.runs)
    if not is_compared or any(run.id in ids for run in first.cell.runs):
        return None
    lead = _lead(baseline, first)
    times_faster = lead.value if lead else first.time.value / (baseline.reach.time_s or math.inf)
    is_faster = times_faster > 1 and not math.isclose(times_faster, 1)
    return Winner(baseline, first, lead) if is_faster or first.lost else None


def choices(table: Table) -> list[Choice]:
    """Compare the simulator's order of algorithms with the real one, for each machine and number of workers."""
    groups: dict[tuple, list[Row]] = {}
    for row in table.rows if table.key else ():
        if row.real and row.simulated and not row.real.cell.is_disturbed and not row.is_another_machine:
            cells = (row.real.cell, row.simulated.cell)
            groups.setdefault((*(cell.hardware for cell in cells), cells[0].num_workers), []).append(row)
    return [choice for rows in groups.values() if (choice := _choice(rows))]


def _choice(rows: Sequence[Row]) -> Choice | None:
    pairs = [(row, row.real.reach, row.simulated.reach) for row in rows if row.real and row.simulated]
    simulated = [(reach.time_s, place) for place, (_, _, reach) in enumerate(pairs) if reach.reached]
    real = [(reach.time_s, place) for place, (_, reach, _) in enumerate(pairs) if reach.reached and reach.time_s]
    if len(pairs) < 2 or not simulated or not real:
        return None
    if any(undecided([row.lines[clock] for row in rows]) for clock in (0, 1)):
        return None
    chosen = pairs[min(simulated)[1]]
    best = pairs[min(real)[1]]
    regret = chosen[1].time_s / best[1].time_s - 1 if chosen[1].reached else None
    correlation = kendall([(first, second) for _, first, second in pairs]) if len(pairs) > 2 else None
    return Choice(rows, correlation, chosen[0], best[0], regret)


def _lead(first: Line, second: Line) -> Interval | None:
    own, other = (_for_equal_work(line) for line in (first, second))
    seeds = sorted(own.keys() & other.keys())
    return ratio([other[seed] for seed in seeds], [own[seed] for seed in seeds]) if seeds else None


def _for_equal_work(line: Line) -> dict[int, list[float]]:
    times = by_seed(line.cell, partial(value, key=line.key))
    # Repetitions of a simulation are equal, and say nothing about the spread.
    return {seed: [time_s / line.work for time_s in dict.fromkeys(each)] for seed, each in times.items()}
