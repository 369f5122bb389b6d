"""The lead of a table's fastest cell, and whether the simulator would have chosen the right method."""

import math
from collections.abc import Sequence
from dataclasses import dataclass

from harness.compare.grouping.statistics import Interval, kendall
from harness.compare.ranking.lines import TARGET, Line
from harness.compare.ranking.rows import Row, Table
from harness.compare.verdict.contests import hold_main_contest, judge_lines
from harness.compare.verdict.undecided import undecided


@dataclass(frozen=True)
class Winner:
    """The fastest cell on one clock.

    Args:
        lead: the runner-up's time divided by the winner's, for the same work; None if one of them took no time.
    """

    first: Line
    second: Line
    lead: Interval | None

    @property
    def is_tie(self) -> bool:
        """Whether the runs do not show that the first cell beats the second."""
        return self.lead is not None and not judge_lines(self.first, self.second).wins


@dataclass(frozen=True)
class Choice:
    """How well the simulator chooses a method under one condition.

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

    @property
    def is_tie(self) -> bool:
        """Whether the simulator chooses another method than the fastest real one, which does not beat it."""
        if self.chosen is self.best or self.regret is None:
            return False
        return not judge_lines(self.best.first_line, self.chosen.first_line).wins


def winner(table: Table, clock: str) -> Winner | None:
    """Return the fastest cell of a clock, "real" or "simulated", with its nearest rival in `hold_main_contest`.

    Returns:
        The result is None if fewer than two rivals reached their targets, or if the race is `undecided`.
    """
    contest = hold_main_contest(table, clock)
    if contest is None or contest.races:
        return None
    reached = [line for line in contest.standing if line.reach.reached]
    if len(reached) < 2:
        return None
    return Winner(reached[0], reached[1], _measure_lead(reached[0], reached[1]))


def find_faster_baseline(table: Table, clock: str) -> Winner | None:
    """Return a clock's sequential baseline as the winner, if it reaches the target before the first row; else None."""
    first = table.on(clock)[0]
    baselines = [Line(baseline.cell, TARGET) for baseline in table.baselines if baseline.cell.kind == clock]
    if table.key != TARGET or not baselines or not baselines[0].reach.reached or first.time is None:
        return None
    baseline = baselines[0]
    ids = {run.id for run in baseline.cell.runs}
    is_compared = any(run.baseline and run.baseline.id in ids for run in first.cell.runs)
    if not is_compared or any(run.id in ids for run in first.cell.runs):
        return None
    lead = _measure_lead(baseline, first)
    times_faster = lead.value if lead else first.time.value / (baseline.reach.time_s or math.inf)
    is_faster = times_faster > 1 and not math.isclose(times_faster, 1)
    return Winner(baseline, first, lead) if is_faster or first.lost else None


def choices(table: Table) -> list[Choice]:
    """Compare the simulator's order of the methods with the real one, under each condition."""
    groups: dict[tuple, list[Row]] = {}
    for row in table.rows if table.key else ():
        if row.real and row.simulated and not row.real.cell.is_disturbed and not row.is_another_machine:
            condition: list = []
            for line in row.lines:
                condition += table.design.get_values(line.cell, table.design.condition_factors).values()
            groups.setdefault(tuple(condition), []).append(row)
    return list(filter(None, map(_compare_orders, groups.values())))


def _compare_orders(rows: Sequence[Row]) -> Choice | None:
    real_lines = [row.lines[0] for row in rows]
    simulated_lines = [row.lines[1] for row in rows]
    real = [place for place, line in enumerate(real_lines) if line.reach.reached and line.reach.time_s]
    simulated = [place for place, line in enumerate(simulated_lines) if line.reach.reached]
    if len(rows) < 2 or not simulated or not real or undecided(real_lines) or undecided(simulated_lines):
        return None
    chosen = min(simulated, key=lambda place: simulated_lines[place].reach.time_s)
    best = min(real, key=lambda place: real_lines[place].reach.time_s)
    regret = None
    if real_lines[chosen].reach.reached:
        regret = real_lines[chosen].reach.time_s / real_lines[best].reach.time_s - 1
    correlation = None
    if len(rows) > 2:
        correlation = kendall([(row.lines[0].reach, row.lines[1].reach) for row in rows])
    return Choice(rows, correlation, rows[chosen], rows[best], regret)


def _measure_lead(first: Line, second: Line) -> Interval | None:
    if not any(first.cell.values(first.key)) or not any(second.cell.values(second.key)):
        return None
    return judge_lines(first, second).lead
