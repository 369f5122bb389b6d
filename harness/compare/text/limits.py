"""Says what holds each series of a sweep back, as in "At 8 workers, gossip needs 2.0x as many samples as the baseline".

A series is the cells that differ only in the swept setting. Its `lines` map each swept value to its cell.
"""

from collections.abc import Iterator

from harness.compare.ranking.lines import EPOCH, STEP, TARGET, RankedLine
from harness.compare.ranking.rows import RankingTable
from harness.compare.ranking.sweeps import Series, Sweep, find_sweeps
from harness.compare.reading.settings import WORKERS
from harness.compare.text.losses import NOTABLE, explain_loss, explain_scaling
from harness.compare.text.sentences import factor, join_words
from harness.compare.verdict.contests import Contest, hold_main_contest, list_races
from harness.compare.verdict.duels import collect_times, is_slowdown, judge_lines

MOST = 2  # the most sentences on the best series
EXPLAINED = 5  # the rivals of the best series get a sentence each only if there are at most this many series in all
LISTED = 4  # the most numbers of workers that a sentence lists


def find_main_sweep(table: RankingTable, kind: str) -> Sweep | None:
    """Return the sweep over the numeric setting with the most values on one clock; None if it varies no number."""
    for sweep in find_sweeps(table):
        lengths = [len(series.lines) for series in sweep.series if series.kind == kind]  # their numbers of values
        # A sweeper such as Optuna changes several settings at once, so each series may have only a single value.
        is_varied = max(lengths, default=0) > 1 or (len(lengths) > 1 and sweep.is_scattered)
        if sweep.design is table.design and is_varied:  # a sweep with another design spans several tables
            return sweep
    return None


def describe_limits(table: RankingTable, kind: str) -> list[str]:
    """Return what limits a clock's best series. In a sweep over workers, also say where each rival stops scaling."""
    if table.key not in (TARGET, EPOCH, STEP):  # the table times users' scripts or communication primitives
        return []
    sweep = find_main_sweep(table, kind)
    contest = hold_main_contest(table, kind)
    if sweep is None or contest is None or contest.leader is None:
        return []
    limits = _Limits(sweep, contest, stopped={id(race.line.cell) for race in list_races(table, kind)})
    best = sweep.find_series(contest.leader)
    if sweep.setting != WORKERS or len(best.lines) == 1:
        return list(limits.describe_ends(best, contest.leader))[:MOST]
    sentences = [*limits.describe_most_workers(best), *limits.describe_slowdowns(best)][:MOST]
    rival_ids = {id(line.cell) for line in contest.lines}  # the cells that compete with the leader
    rival_series = []
    for series in sweep.series:
        if series is not best and any(id(line.cell) in rival_ids for line in series.lines.values()):
            rival_series.append(series)
    if len(sweep.values) >= 3 and len(rival_series) < EXPLAINED:
        sentences += filter(None, map(limits.describe_end_of_scaling, rival_series))
    return sentences


class _Limits:
    """Writes the sentences on the series of a sweep.

    Args:
        contest: the contest of the fastest cell.
        stopped: the ids of the cells that stopped too early to be ranked.
    """

    def __init__(self, sweep: Sweep, contest: Contest, stopped: set[int]) -> None:
        self._sweep = sweep
        self._key = contest.key
        self._stopped = stopped

    def describe_ends(self, series: Series, best: RankedLine) -> Iterator[str]:
        """Yield why the smallest and the largest swept value do worse than the `best` cell, and what limits `best`."""
        lines = list(series.lines.values())
        for end in (lines[0], lines[-1]):
            if end.cell is best.cell:
                continue
            if not self._has_result(end):
                yield from self._state_reason(series, end, self._describe_failure(end))
            elif judge_lines(best, end, self._key).wins:
                place = self._sweep.describe_value(self._sweep.get_value(best))
                yield from self._state_reason(series, end, explain_loss(end, best, place))
        yield from self._state_reason(series, best, explain_scaling([best]))  # why it is below the ideal speedup

    def describe_most_workers(self, series: Series) -> Iterator[str]:
        """Yield why the largest cell with a result is below the ideal speedup, and how the next larger one fails."""
        with_result = [line for line in series.lines.values() if self._has_result(line)]
        yield from self._state_reason(series, with_result[-1], explain_scaling(with_result))
        beyond = [line for count, line in series.lines.items() if count > with_result[-1].cell.num_workers]
        if beyond:
            yield from self._state_reason(series, beyond[0], self._describe_failure(beyond[0]))

    def describe_slowdowns(self, series: Series) -> Iterator[str]:
        """Yield the numbers of workers with which a series loses to its baseline, unless its best cell loses too."""
        counts = []
        for count, line in series.lines.items():
            if count > 1 and self._has_result(line) and is_slowdown(line):
                counts.append(str(count))
        if 0 < len(counts) <= LISTED and not is_slowdown(series.best):
            yield f"With {join_words(counts)} workers, {series.subject} is slower than sequential training."

    def describe_end_of_scaling(self, series: Series) -> str:
        """Return a sentence on the number of workers at which a series stops scaling, and why; "" without a reason."""
        speedups = {}
        for count, line in series.lines.items():
            if self._has_result(line) and "time_to_target" in line.speedups:
                speedups[count] = line.speedups["time_to_target"].value
        if len(series.lines) < 2 or not speedups:
            return ""
        # Scaling ends at the fewest workers that come within the factor `NOTABLE` of the best speedup. The cell with
        # the next larger number of workers shows why. If there is none, the series still gains at its last cell.
        enough = min(count for count, speedup in speedups.items() if speedup * NOTABLE >= max(speedups.values()))
        next_count = min((count for count in series.lines if count > enough), default=enough)
        line = series.lines[next_count]
        reason = explain_scaling([line]) if next_count in speedups else self._describe_failure(line)
        place = f"{self._sweep.describe_value(enough)} ({factor(speedups[enough])})"
        if not reason:
            return ""
        if next_count == enough:
            return f"{series.subject} still gains at {place}, where it {reason}."
        return f"{series.subject} stops scaling at {place}: at {next_count} it {reason}."

    def _has_result(self, line: RankedLine) -> bool:
        return bool(collect_times(line, self._key).by_seed)

    def _state_reason(self, series: Series, line: RankedLine, reason: str) -> Iterator[str]:
        """Yield a sentence on one cell, whose predicate is `reason`, such as "blows up"; nothing if that is ""."""
        if reason and series.is_constant:  # the series has no value of the swept setting
            yield f"{series.subject} {reason}."
        elif reason:
            yield f"At {self._sweep.describe_value(self._sweep.get_value(line))}, {series.subject} {reason}."

    def _describe_failure(self, line: RankedLine) -> str:
        if line.cell.has_blown_up:
            return "blows up"
        if id(line.cell) in self._stopped or not line.failed_share:
            return ""
        failure = "does not hold the target" if line.lost else "misses the target"
        return failure if line.failed_share == 1 else f"{failure} in some runs"
