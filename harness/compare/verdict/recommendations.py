"""Finds which methods to use, and on how many workers.

A user chooses the method and the number of workers, but not the network or the problem. So all methods and numbers of
workers compete, once for each value of the other swept settings. Of the cells that are not clearly slower than the
fastest, the one with the fewest workers is recommended.
"""

from dataclasses import dataclass
from functools import cached_property, lru_cache

from harness.compare.ranking.lines import TARGET, RankedLine
from harness.compare.ranking.rows import RankingTable
from harness.compare.reading.settings import WORKERS
from harness.compare.verdict.contests import Contest, hold_contests
from harness.compare.verdict.duels import THROUGHPUT, collect_times, is_baseline_unranked, judge_lines, judge_speedup
from harness.compare.verdict.judge import TIED

MOST_RIVALS = 20  # a cell is judged against only this many of the fastest, since all pairs of a large grid take minutes


@dataclass(frozen=True)
class Recommendation:
    """The outcome of a contest among all methods and numbers of workers."""

    contest: Contest

    @cached_property
    def lines(self) -> list[RankedLine]:
        """The cell to use, and then its equals with as many workers, the fastest first; [] if no cell has a result.

        They are those that none of the fastest beats, up to the slowest one that beats one worker, if any does. The
        cell to use is the fastest one that does so.
        """
        if self.contest.leader is None:
            return []
        rivals = self.contest.finishers[:MOST_RIVALS]
        front = [self.contest.leader]
        for line in self.contest.tied:
            if not any(judge_lines(other, line, self.contest.key).wins for other in rivals):
                front.append(line)
        if self.varies_workers:
            fewest = self._find_fewest_workers(front)
            front = [line for line in front if line.cell.num_workers == fewest]
        gaining = list(filter(self.beats_baseline, front))
        if not gaining:
            return front
        while front[-1] is not gaining[-1]:
            front.pop()
        return [gaining[0], *(line for line in front if line is not gaining[0])]

    @property
    def advised(self) -> RankedLine | None:
        """The cell to use; None unless it beats one worker, or is compared with none."""
        if not self.lines or self.contest.key == THROUGHPUT or self.contest.unlike_rivals:
            return None
        best = self.lines[0]
        if self.contest.key == TARGET and is_baseline_unranked(best):
            return None
        return best if self.beats_baseline(best) or judge_speedup(best, self.contest.key) is None else None

    @property
    def varies_workers(self) -> bool:
        """Whether the study has tried several numbers of workers, and not just algorithms that choose their own."""
        counts = {line.cell.num_workers for line in self.contest.lines}
        return len(counts) > 1 and WORKERS in self.contest.design.factors

    @property
    def is_certain(self) -> bool:
        """Whether no rival stopped too early, and the cells to use beat one worker, if they are compared with one."""
        if not self.lines or self.contest.races:
            return False
        best = self.lines[0]
        if self.contest.key == TARGET and is_baseline_unranked(best):
            return False
        return any(map(self.beats_baseline, self.lines)) or judge_speedup(best, self.contest.key) is None

    def beats_baseline(self, line: RankedLine) -> bool:
        """Return whether a cell of the contest wins against sequential training."""
        verdict = judge_speedup(line, self.contest.key)
        return verdict is not None and verdict.wins

    def _find_fewest_workers(self, front: list[RankedLine]) -> int:
        """Return the fewest workers among some unbeaten cells, the leader first, that beat one worker.

        If none does, the conclusion reports how close the leader has come, so only the cells that tie with it count.
        """
        leader, *others = front
        equals = list(filter(self.beats_baseline, front))
        if judge_speedup(leader, self.contest.key) is None:
            equals = front
        elif not equals:
            equals = [leader, *(line for line in others if self.contest.judge_against(line).outcome == TIED)]
        return min(line.cell.num_workers for line in equals)


@lru_cache(4)  # the conclusion and the doubts of a table both ask for them
def list_recommendations(table: RankingTable, kind: str) -> list[Recommendation]:
    """Return a recommendation for each value of the swept settings on one clock, in ascending order of these."""
    contests = hold_contests(table, kind)
    if not contests:
        return []
    design = table.design
    line_by_cell = {id(line.cell): line for line in table.on(kind)}
    factors = [factor for factor in design.condition_factors if factor != WORKERS]
    recommendations = []
    for group in design.split([line.cell for line in line_by_cell.values()], factors):
        lines = _drop_sequential_rows([line_by_cell[id(cell)] for cell in group.cells], contests[0].key)
        # Over other settings, the question is which algorithm wins, and not which of its variants.
        joins_variants = bool(factors) and WORKERS not in design.factors
        contest = Contest(group.values, lines, contests[0].key, design, joins_variants)
        recommendations.append(Recommendation(contest))
    return recommendations


def _drop_sequential_rows(lines: list[RankedLine], key: str) -> list[RankedLine]:
    """Leave out the cells with one worker that do not beat the baseline, if a parallel cell has a result.

    The baseline competes for them, so that a conclusion says that nothing beats one worker.
    """
    if not any(line.cell.num_workers > 1 and collect_times(line, key).by_seed for line in lines):
        return lines
    kept = []
    for line in lines:
        verdict = judge_speedup(line, key)
        if line.cell.num_workers > 1 or not line.speedups or (verdict and verdict.wins):
            kept.append(line)
    return kept


def find_main_recommendation(table: RankingTable, kind: str) -> Recommendation | None:
    """Return the recommendation with a clock's fastest cell; None if no cell has a result.

    The times of different problems cannot be compared, so among those the largest speedup decides.
    """
    recommendations = [candidate for candidate in list_recommendations(table, kind) if candidate.lines]
    if not recommendations:
        return None
    if len({line.cell.problem for line in table.on(kind)}) > 1:
        return max(recommendations, key=_get_speedup)
    leaders = [recommendation.contest.finishers[0] for recommendation in recommendations]
    fastest = Contest({}, leaders, recommendations[0].contest.key, table.design).leader
    return next(candidate for candidate in recommendations if candidate.contest.leader is fastest)


def _get_speedup(recommendation: Recommendation) -> float:
    verdict = judge_speedup(recommendation.lines[0], recommendation.contest.key)
    return verdict.lead.value if verdict else 0.0
