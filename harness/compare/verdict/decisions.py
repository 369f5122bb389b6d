"""The lead of a table's fastest cell, and whether the simulator would have chosen the right method."""

import math
from collections.abc import Sequence
from dataclasses import dataclass, field
from itertools import combinations
from typing import NamedTuple

from harness.compare.grouping.statistics import Interval, kendall
from harness.compare.ranking.lines import TARGET, RankedLine
from harness.compare.ranking.rows import RankingTable, Row
from harness.compare.verdict.contests import hold_main_contest
from harness.compare.verdict.duels import judge_lines, judge_speedup
from harness.compare.verdict.judge import LOST, TIED, UNDECIDED, Verdict
from harness.compare.verdict.undecided import undecided
from harness.terminal.caveats import TIME


@dataclass(frozen=True)
class Winner:
    """The fastest cell on one clock.

    Args:
        lead: the runner-up's time divided by the winner's, for the same work; None if one of them took no time.
        verdict: the judge's verdict on `first` against `second`, from which `lead` is taken.
    """

    first: RankedLine
    second: RankedLine
    lead: Interval | None
    verdict: Verdict | None = field(default=None, kw_only=True)

    @property
    def is_tie(self) -> bool:
        """Whether the runs do not show that the first cell beats the second, because they tie or are undecided."""
        return self.lead is not None and not (self.verdict or judge_lines(self.first, self.second)).wins


class Swap(NamedTuple):
    """Two methods that the simulator puts in the other order than the real runs."""

    faster: Row
    slower: Row

    @property
    def is_decided(self) -> bool:
        """Whether the real runs show that the faster method beats the slower one."""
        slower = self.slower.first_line
        if not slower.reach.reached:  # it has lost only if it blew up, or ran for as long as the faster one needed
            return slower.cell.has_blown_up or slower.reach.time_s >= self.faster.first_line.reach.time_s
        verdict = _judge_times(self.faster.first_line, slower)
        return verdict is not None and verdict.wins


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
        """Whether the simulator chooses another method than the fastest real one, which ties with it."""
        return self._judge_chosen() == TIED

    @property
    def is_undecided(self) -> bool:
        """Whether the simulator chooses another method, and the real runs do not show which of the two is faster."""
        return self._judge_chosen() in (UNDECIDED, LOST)  # LOST: `best` has the better mean, but loses seed by seed

    @property
    def has_real_winner(self) -> bool:
        """Whether the fastest real method beats all others and the sequential baseline."""
        speedup = judge_speedup(self.best.first_line, self.best.first_line.key)
        if speedup and not speedup.wins:
            return False
        for row in self.rows:
            line = row.first_line
            has_time = line.reach.reached and line.reach.time_s
            if row is not self.best and has_time and not judge_lines(self.best.first_line, line).wins:
                return False
        return True

    def list_swaps(self) -> list[Swap]:
        """Return the pairs of methods whose order differs between the clocks, those of the fastest ones first."""
        swaps = []
        for faster, slower in combinations(self.rows, 2):  # the rows are in the order of their real ranks
            is_reversed_in_simulation = faster.lines[-1].rank > slower.lines[-1].rank  # a row's last line is simulated
            if is_reversed_in_simulation and faster.first_line.reach.reached:
                swaps.append(Swap(faster, slower))
        return swaps

    def _judge_chosen(self) -> str:
        """Return the real outcome of `best` against `chosen`; "" if they are the same, or if `regret` is None."""
        if self.chosen is self.best or self.regret is None:
            return ""
        return judge_lines(self.best.first_line, self.chosen.first_line).outcome


def winner(table: RankingTable, clock: str) -> Winner | None:
    """Return the fastest cell of a clock, "real" or "simulated", with its nearest rival in `hold_main_contest`.

    The nearest rival is the fastest cell against which the lead is undecided, or else the second fastest cell.

    Returns:
        None if fewer than two cells reached their targets, or if a cell stopped too early to have lost.
    """
    contest = hold_main_contest(table, clock)
    if contest is None or contest.races:
        return None
    reached = [line for line in contest.standing if line.reach.reached]
    if len(reached) < 2:
        return None
    rivals = [line for line in contest.tied if contest.judge_against(line).outcome == UNDECIDED]
    second = rivals[0] if rivals else reached[1]
    verdict = _judge_times(reached[0], second)
    return Winner(reached[0], second, verdict.lead if verdict else None, verdict=verdict)


def find_faster_baseline(table: RankingTable, clock: str) -> Winner | None:
    """Return a clock's sequential baseline as the winner, if the first row is slower or has lost the target."""
    first = table.on(clock)[0]
    baselines = [
        RankedLine(baseline.cell, TARGET) for baseline in table.baselines if baseline.serves(first.cell.first_run)
    ]
    if table.key != TARGET or not baselines:
        return None
    baseline = baselines[0]
    if not baseline.reach.reached or not first.time or first.is_invalid:
        return None
    baseline_ids = {run.id for run in baseline.cell.runs}
    is_compared_with_it = any(run.baseline and run.baseline.id in baseline_ids for run in first.cell.runs)
    is_baseline_itself = any(run.id in baseline_ids for run in first.cell.runs)
    if not is_compared_with_it or is_baseline_itself:
        return None
    speedup = judge_speedup(first)
    verdict = speedup.reverse() if speedup else _judge_times(baseline, first)  # from the baseline's side
    lead = verdict.lead if verdict else None
    times_faster = lead.value if lead else first.time.value / (baseline.reach.time_s or math.inf)  # no time, no lead
    is_faster = times_faster > 1 and not math.isclose(times_faster, 1)
    return Winner(baseline, first, lead, verdict=verdict) if is_faster or first.lost else None


def choices(table: RankingTable) -> list[Choice]:
    """Compare the simulator's order of the methods with the real one, under each condition."""
    if not table.key:  # the table times communication primitives
        return []
    groups: dict[tuple, list[Row]] = {}  # by condition, the rows whose simulated cell models their real machine
    for row in table.rows:
        is_real_time_sound = row.real is not None and not row.real.mark(TIME)  # a mark means disturbed or doubtful
        if is_real_time_sound and row.simulated and not row.is_another_machine:
            condition: list = []
            for line in row.lines:
                condition += table.design.get_values(line.cell, table.design.condition_factors).values()
            groups.setdefault(tuple(condition), []).append(row)
    return list(filter(None, map(_compare_orders, groups.values())))


def _compare_orders(rows: Sequence[Row]) -> Choice | None:
    """Return the simulator's choice among twins; None unless each clock has a leader, and no run stopped early."""
    real_lines = [row.lines[0] for row in rows]
    simulated_lines = [row.lines[1] for row in rows]
    # The finishers and the best of each clock are indices into `rows`.
    real_finishers = [place for place, line in enumerate(real_lines) if line.reach.reached and line.reach.time_s]
    simulated_finishers = [place for place, line in enumerate(simulated_lines) if line.reach.reached]
    if len(rows) < 2 or not simulated_finishers or not real_finishers:
        return None
    if undecided(real_lines) or undecided(simulated_lines):
        return None
    simulated_best = min(simulated_finishers, key=lambda place: simulated_lines[place].reach.time_s)
    real_best = min(real_finishers, key=lambda place: real_lines[place].reach.time_s)
    regret = None
    if real_lines[simulated_best].reach.reached:
        regret = real_lines[simulated_best].reach.time_s / real_lines[real_best].reach.time_s - 1
    correlation = kendall([(row.lines[0].reach, row.lines[1].reach) for row in rows]) if len(rows) > 2 else None
    return Choice(rows, correlation, rows[simulated_best], rows[real_best], regret)


def _judge_times(first: RankedLine, second: RankedLine) -> Verdict | None:
    """Return the verdict on `first` against `second`; None if either has no time above 0, and so gives no ratio."""
    if not any(first.cell.values(first.key)) or not any(second.cell.values(second.key)):
        return None
    return judge_lines(first, second)
