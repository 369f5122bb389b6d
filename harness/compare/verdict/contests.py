"""Holds a contest of the methods under each condition. Methods never compete across conditions or across clocks.

A cell is the runs that differ only in their seed, and a `RankedLine` has its results. Only cells in which every run
held the target can win. If there is no such cell on a clock, throughput decides. The sequential baseline competes too.
It is no cell, so it counts only in a contest's `result`.
"""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from functools import cached_property, lru_cache
from typing import Any

from harness.compare.grouping.design import Design
from harness.compare.grouping.statistics import geometric_mean
from harness.compare.ranking.chosen_target import learn_differently
from harness.compare.ranking.lines import EPOCH, TARGET, RankedLine
from harness.compare.ranking.rows import RankingTable
from harness.compare.verdict.duels import (
    THROUGHPUT,
    collect_times,
    find_baseline_time,
    is_baseline_unranked,
    judge_lines,
    judge_speedup,
)
from harness.compare.verdict.judge import UNDECIDED, Verdict
from harness.compare.verdict.results import ContestResult, Duel
from harness.compare.verdict.undecided import Undecided, undecided

KINDS = ("real", "simulated")


@dataclass(frozen=True)
class Contest:
    """Some cells of one clock that compete with each other.

    Args:
        condition: the values of the factors that the cells share.
        lines: the cells in the order of their ranks.
        key: the key of `summary.json` that decides: the table's time, or `THROUGHPUT`.
        joins_variants: whether the `result` lets the variants of an algorithm, its different settings, win together.
    """

    condition: dict[str, Any]
    lines: Sequence[RankedLine]
    key: str
    design: Design
    joins_variants: bool = True

    @cached_property
    def finishers(self) -> list[RankedLine]:
        """The cells that have a result, the fastest first. There are none if a run has begun at its target."""
        if self.key == TARGET and any(0 in line.cell.values(TARGET) for line in self.lines):
            return []
        timed = []
        for line in self.lines:
            times = collect_times(line, self.key).by_seed
            if times:
                timed.append((geometric_mean(list(times.values())).value, line))
        lines = [line for _, line in sorted(timed, key=lambda pair: pair[0])]
        # A mean over more seeds may flatter a cell that loses with the seeds that it shares with another.
        for place in range(1, len(lines)):
            if judge_lines(lines[place], lines[0], self.key).wins:
                lines.insert(0, lines.pop(place))
        return lines

    @cached_property
    def standing(self) -> list[RankedLine]:
        """All cells in the order of their ranks, but with the leader first unless throughput decides."""
        if self.leader is None or self.key == THROUGHPUT:
            return list(self.lines)
        return sorted(self.lines, key=lambda line: line is not self.leader)

    @property
    def leader(self) -> RankedLine | None:
        """The fastest cell, which need not beat the others; None if no cell has a result."""
        return self.finishers[0] if self.finishers else None

    @cached_property
    def tied(self) -> list[RankedLine]:
        """The other cells with a result that the leader does not beat, whether they tie or are undecided."""
        return [line for line in self.finishers[1:] if not self.judge_against(line).wins]

    @cached_property
    def unlike_rivals(self) -> list[RankedLine]:
        """In a table that could not choose a target, the other methods that end with another loss than the leader."""
        if self.key != EPOCH or self.leader is None or not self.leader.cell.first_run.target_reason:
            return []
        leader = self.leader.cell
        method = self.design.identify_method(leader)
        rivals = [line for line in self.finishers if self.design.identify_method(line.cell) != method]
        return [line for line in rivals if learn_differently(leader, line.cell)]

    @cached_property
    def races(self) -> list[Undecided]:
        """The cells that stopped too early to have lost."""
        return undecided(self.lines)

    @cached_property
    def winner(self) -> str:
        """The method that beats all other cells, or the algorithm whose variants together do; "" if there is none."""
        if self.leader is None or self.races:
            return ""
        if not self.tied:
            return self.design.name_method(self.leader.cell)
        option = self.leader.cell.option  # the algorithm without its settings
        has_other_algorithms = any(line.cell.option != option for line in self.lines)
        are_tied_variants = all(line.cell.option == option for line in self.tied)
        return option if has_other_algorithms and are_tied_variants else ""

    @cached_property
    def runner_up(self) -> RankedLine | None:
        """The fastest cell that is no part of the winner; None if no other cell has a result."""
        for line in self.finishers[1:]:
            if not (self.winner and self.tied and line.cell.option == self.winner):
                return line
        return None

    @property
    def verdict(self) -> Verdict | None:
        """The verdict on the leader against the runner-up; None without one."""
        return self.judge_against(self.runner_up) if self.runner_up else None

    @cached_property
    def result(self) -> ContestResult:
        """The fastest competitor among the cells and the sequential baseline, and whether the runs decide that."""
        if all(map(_has_lost_to_baseline, self.lines)):
            return ContestResult(None)  # None stands for the sequential baseline, here and as the rival of a duel
        if self.leader is None:
            return ContestResult(None, is_contested=False)
        against_baseline = judge_speedup(self.leader, self.key)
        if against_baseline and against_baseline.lead.value < 1:
            return ContestResult(None, self._list_duels_of_baseline(self.leader))
        duels = []
        for line in self.finishers[1:]:
            is_variant = self.joins_variants and bool(self.tied) and line.cell.option == self.winner
            duels.append(Duel(line, self.judge_against(line), is_variant))
        duels += [Duel(race.line, None) for race in self.races]  # a rival that stopped too early gets no verdict
        if self.key == TARGET and is_baseline_unranked(self.leader):
            duels.append(Duel(None, None))
        elif against_baseline:
            duels.append(Duel(None, against_baseline))
        return ContestResult(self.leader, duels, is_contested=bool(duels) or len(self.lines) > 1)

    def judge_against(self, line: RankedLine) -> Verdict:
        """Decide whether the leader beats one of the `finishers`."""
        verdict = judge_lines(self.finishers[0], line, self.key)
        if any(line is rival for rival in self.unlike_rivals):
            return replace(verdict, outcome=UNDECIDED, seeds_needed=0)
        return verdict

    def has_stopped(self, line: RankedLine) -> bool:
        """Return whether a cell stopped too early to have lost."""
        return any(line.cell is race.line.cell for race in self.races)

    def _list_duels_of_baseline(self, leader: RankedLine) -> list[Duel]:
        """Return the baseline's duels, for a contest in which it is faster than the fastest cell, `leader`."""
        duels = []
        for line in self.finishers:
            verdict = judge_speedup(line, self.key)
            if verdict:
                duels.append(Duel(line, verdict.reverse()))
        for race in self.races:
            if race.stopped_s < find_baseline_time(leader):
                duels.append(Duel(race.line, None))
        return duels


def _has_lost_to_baseline(line: RankedLine) -> bool:
    """Return whether a cell did not hold the target, although its baseline did so in the time that the cell had."""
    baseline_s = find_baseline_time(line) if line.key == TARGET and line.failed_share else 0.0
    return baseline_s > 0 and (line.cell.has_blown_up or bool(line.lost) or line.reach.time_s >= baseline_s)


@lru_cache(4)  # the conclusion, the ranking and the figures of a table all ask for them
def hold_contests(table: RankingTable, kind: str) -> list[Contest]:
    """Return a contest for each condition on one clock, "real" or "simulated", in ascending order of the conditions."""
    lines = {id(line.cell): line for line in table.on(kind)}
    if not table.key or not lines:
        return []
    key = table.key
    if key == TARGET and not any(line.reach.reached for line in lines.values()):
        key = THROUGHPUT
    design = table.design
    contests = []
    for group in design.split([line.cell for line in lines.values()], design.condition_factors):
        contests.append(Contest(group.values, [lines[id(cell)] for cell in group.cells], key, design))
    return contests


def list_map_contests(table: RankingTable, kind: str) -> list[Contest]:
    """Return the contests for a map of winners, which needs several methods under two or more conditions; else [].

    The map also has the conditions under which a single method meets the baseline.
    """
    contests = hold_contests(table, kind)
    if sum(len(contest.lines) > 1 for contest in contests) < 2:
        return []
    return [contest for contest in contests if len(contest.lines) > 1 or contest.result.outcome]


def hold_main_contest(table: RankingTable, kind: str) -> Contest | None:
    """Return the contest of a clock's fastest cell; None if the clock has no cell.

    Its rivals are the other methods under its condition. Unless the table has a map of winners, the same method under
    other conditions takes part too, since such a study asks where that method does best.
    """
    contests = hold_contests(table, kind)
    if not contests:
        return None
    design = table.design
    key = contests[0].key
    lines = table.on(kind)
    best = Contest({}, lines, key, design).leader or lines[0]
    best_contest = next(contest for contest in contests if id(best) in map(id, contest.lines))
    has_map = sum(len(contest.lines) > 1 for contest in contests) > 1
    if has_map:
        return best_contest
    rival_ids = set(map(id, best_contest.lines))
    method = design.identify_method(best.cell)
    competitors = [line for line in lines if id(line) in rival_ids or design.identify_method(line.cell) == method]
    return Contest(best_contest.condition, competitors, key, design, joins_variants=False)


def list_reported_contests(table: RankingTable, kind: str) -> list[Contest]:
    """Return the contests that the conclusion of a clock is about: those of its map, or else its main contest."""
    return list_map_contests(table, kind) or list(filter(None, [hold_main_contest(table, kind)]))


def list_races(table: RankingTable, kind: str) -> list[Undecided]:
    """Return the cells of a clock that stopped too early to have lost their contest."""
    races: dict[int, Undecided] = {}
    for contest in list_reported_contests(table, kind):
        races |= {id(race.line.cell): race for race in contest.races}
    return list(races.values())
