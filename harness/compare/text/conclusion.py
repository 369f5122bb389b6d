"""The conclusion of a sweep in two sentences: where its optimum is, where algorithms cross, and what limits them.

In a sweep of a few algorithms over the workers, each of the slower ones gets a sentence on where it stops scaling.

Only cells in which every run held the target take part. One cell counts as better than another if the 95% interval of
their ratio over paired seeds lies above 1. A single seed has no interval, so its ratio must exceed `NOISE`.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from functools import cached_property, partial
from itertools import pairwise
from typing import NamedTuple

from harness.compare.grouping.quantities import by_seed, quantity, value
from harness.compare.grouping.statistics import Interval, geometric_mean, ratio
from harness.compare.ranking.lines import EPOCH, SPEEDUPS, STEP, TARGET, Line
from harness.compare.ranking.rows import Table
from harness.compare.ranking.sweeps import WORKERS, Series, Sweep, find_sweeps
from harness.compare.reading.settings import COLUMNS
from harness.compare.text.limits import NOTABLE, explain_loss, explain_scaling
from harness.compare.text.sentences import counted, describe_rate, describe_time, factor
from harness.compare.verdict.undecided import undecided
from harness.terminal.summary import written

NOISE = 1.1  # single runs that differ by less than this factor count as equal
EXACT = 1.01  # the same for simulated throughputs, which depend neither on the seed nor on the host
NAMED = 2  # the most cells that a clause lists by name
EXPLAINED = 5  # the most series of which each gets a sentence
_SPEEDUP = SPEEDUPS["time_to_target"]
_THROUGHPUT = "perf/samples_per_s"


class _Entry(NamedTuple):
    """A cell at one value of the swept setting."""

    series: Series
    value: float
    line: Line


def conclude(table: Table, kind: str) -> str:
    """Return the conclusion for one clock, "real" or "simulated"; "" if no number was swept or all runs blew up."""
    if table.key not in (TARGET, EPOCH, STEP) or not table.on(kind):
        return ""
    sweep = find_sweeps(table)[0]
    sweep = Sweep(sweep.setting, [each for each in sweep.series if each.kind == kind])
    if not sweep.is_varied:
        return ""
    contest = _Contest(sweep, table, [race.line for race in undecided(table.on(kind))])
    if not contest.ranked:
        return ""
    reasons = "; ".join(filter(None, (contest.describe_leaders(), contest.describe_limits())))
    sentences = [contest.describe_optimum(), reasons[:1].upper() + reasons[1:], *contest.describe_slower_series()]
    return " ".join(f"{sentence}." for sentence in sentences if sentence)


@dataclass(frozen=True)
class _Contest:
    """The cells of one clock along the swept setting.

    Args:
        stopped: the cells that ended too early to be ranked.
    """

    sweep: Sweep
    table: Table
    stopped: Sequence[Line]

    @cached_property
    def entries(self) -> list[_Entry]:
        """All cells. One without the setting appears at each of its values."""
        found = ((each, number, each.get_point(number)) for each in self.sweep.series for number in self.sweep.values)
        return [_Entry(series, number, point.line) for series, number, point in found if point]

    @cached_property
    def key(self) -> str:
        """The key of `summary.json` that decides: the speedup, else the table's time, else the throughput."""
        reached = [each.line for each in self.entries if each.line.reach.reached]
        if self.table.key == TARGET and not reached:
            return _THROUGHPUT
        return _SPEEDUP if all("time_to_target" in line.speedups for line in reached) else self.table.key

    @cached_property
    def ranked(self) -> list[_Entry]:
        """The cells that have a result, the best first."""
        known = [each for each in self.entries if self._score(each.line)]
        return sorted(known, key=lambda each: -self._average(each.line).value)

    @cached_property
    def leaders(self) -> list[_Entry]:
        """For each value of the setting at which one series beats all others, that series' cell."""
        rivals: dict[float, list[_Entry]] = {number: [] for number in self.sweep.values}
        for entry in self.entries:
            rivals[entry.value].append(entry)
        bests = {entry.value: entry for entry in reversed(self.ranked)}
        contested = (bests[number] for number, own in rivals.items() if len(own) > 1 and number in bests)
        return [
            best
            for best in contested
            if all(each is best or self._beats(best.line, each.line) for each in rivals[best.value])
        ]

    @cached_property
    def changes(self) -> list[tuple[_Entry, _Entry]]:
        """The pairs of successive leaders that belong to different series."""
        return [(before, after) for before, after in pairwise(self.leaders) if before.series is not after.series]

    def describe_optimum(self) -> str:
        """Return the first sentence: the best cell, and those that may be as good."""
        best = self.ranked[0]
        others = list({id(each.line): each for each in self.ranked if each.line is not best.line}.values())
        tied = [each for each in others if not self._beats(best.line, each.line)]
        machines = {each.first.options[1] for each in self.sweep.series}
        opening = f"On {machines.pop()}, " if len(machines) == 1 else "Of these runs, "
        if self.sweep.setting.startswith(COLUMNS["problem"]):  # each value has a table of its own
            opening = f"Across the tables of all values, {opening[0].lower()}{opening[1:]}"
        if self.key == _THROUGHPUT:
            opening += "no setting held the target, so only throughput is compared: "
        elif self.key == _SPEEDUP and all(map(self._is_slowdown, (best, *others))):
            opening += "no setting beats sequential training: "
        result = self._describe_result(best.line)
        if others and len(tied) == len(others):
            sentence = f"{self._list_entries([best, *tied])} do not differ beyond the noise; the best has {result}"
        else:
            sentence = f"{best.series.pair} does best{self._describe_place(best)}, with {result}"
            if tied:
                verb = "is" if len(tied) == 1 else "are"
                sentence += f"; {self._list_entries(tied, best.series)} {verb} within the noise of that"
        if stopped := [each for each in self.entries if self._has_stopped(each.line)]:
            sentence += f"; {self._list_entries(stopped)} stopped too early to be ranked"
        return opening + sentence

    def describe_leaders(self) -> str:
        """Return where the lead passes from one series to another, or that the best one leads throughout; else ""."""
        if self.changes:
            at = [f"{each.series.pair} at {self.sweep.describe_value(each.value)}" for each in self.changes[0]]
            clause = f"the lead passes from {at[0]} to {at[1]}"
        elif len(self.leaders) == len(self.sweep.values):
            clause = "it leads throughout"
        else:
            return ""
        if len(self.changes) > 1:
            return f"{clause}, and changes again later"
        last = self.leaders[-1]
        rivals = [each for each in self.ranked if each.value == last.value and each is not last]
        if not rivals:
            return clause
        lead = factor(self._average(last.line).value / self._average(rivals[0].line).value)
        subject = "which" if self.changes else "and"
        return f"{clause}, {subject} is {lead} ahead at {self.sweep.describe_value(last.value)}"

    def describe_limits(self) -> str:
        """Return what holds the best series back at the ends of the sweep, or at its optimum; "" if that is unknown."""
        best = self.ranked[0]
        own = [each for each in self.entries if each.series is best.series]
        reasons: list[tuple[_Entry, str]] = []
        if self.sweep.setting == WORKERS and len(own) > 1:
            held = [each.line for each in own if self._score(each.line)]
            last = next(each for each in own if each.line is held[-1])
            reasons.append((last, explain_scaling(held)))
            reasons += [(each, self._describe_failure(each.line)) for each in own[own.index(last) + 1 :][:1]]
        else:
            for end in (each for each in (own[0], own[-1]) if each.line is not best.line):
                if not self._score(end.line):
                    reasons.append((end, self._describe_failure(end.line)))
                elif not self.leaders and self._beats(best.line, end.line):
                    reasons.append((end, explain_loss(end.line, best.line, self.sweep.describe_value(best.value))))
            reasons.append((best, explain_scaling([best.line])))
        subject = best.series.pair if self.changes else "it"
        clauses = [
            f"{'' if entry.series.is_constant else f'at {self.sweep.describe_value(entry.value)} '}{subject} {reason}"
            for entry, reason in reasons
            if reason
        ]
        return "; ".join([*clauses, *self._describe_slowdowns(own, subject)][:NAMED])

    def describe_slower_series(self) -> list[str]:
        """Return for each series but the best where it stops scaling, and why; [] for another kind of sweep."""
        sweep = self.sweep
        if sweep.setting != WORKERS or self.key != _SPEEDUP or len(sweep.values) < 3 or len(sweep.series) > EXPLAINED:
            return []
        slower = [series for series in sweep.series if series is not self.ranked[0].series]
        return [self._describe_end_of_scaling(series) for series in slower]

    def _describe_end_of_scaling(self, series: Series) -> str:
        """Return the fewest workers that nearly reach a series' best speedup, and what holds more back; or ""."""
        entries = [entry for entry in self.entries if entry.series is series]
        speedups = {entry.value: self._average(entry.line).value for entry in entries if self._score(entry.line)}
        if len(entries) < 2 or not speedups:
            return ""
        enough = min(count for count, speedup in speedups.items() if speedup * NOTABLE >= max(speedups.values()))
        limited = next((entry for entry in entries if entry.value > enough), entries[-1])
        reason = explain_scaling([limited.line]) if limited.value in speedups else self._describe_failure(limited.line)
        if not reason:
            return ""
        place = f"{self.sweep.describe_value(enough)} ({factor(speedups[enough])})"
        if limited.value == enough:
            return f"{series.pair} still gains at {place}, where it {reason}"
        return f"{series.pair} stops scaling at {place}: at {limited.value} it {reason}"

    def _describe_slowdowns(self, own: Sequence[_Entry], subject: str) -> Iterator[str]:
        """Yield the numbers of workers with which the best series loses to its baseline, unless that is with all."""
        if self.key != _SPEEDUP or self.sweep.setting != WORKERS or self._is_slowdown(self.ranked[0]):
            return
        counts = [
            str(each.value) for each in own if each.value > 1 and self._score(each.line) and self._is_slowdown(each)
        ]
        if 0 < len(counts) <= 2 * NAMED:
            listed = " and ".join(filter(None, (", ".join(counts[:-1]), counts[-1])))
            yield f"with {listed} workers {subject} is slower than sequential training"

    def _score(self, line: Line) -> dict[int, list[float]]:
        """Return a cell's results by seed, of which higher is better; nothing if the cell does not take part."""
        if line.cell.has_blown_up or not (self.key == _THROUGHPUT or line.reach.reached):
            return {}
        # Repetitions of a simulation are equal, and say nothing about the spread.
        found = {seed: [*{*each}] for seed, each in by_seed(line.cell, partial(value, key=self.key)).items()}
        if self.key == self.table.key:
            return {seed: [line.work / time_s for time_s in times] for seed, times in found.items()}
        return found

    def _average(self, line: Line) -> Interval:
        return geometric_mean([*self._score(line).values()])

    def _is_slowdown(self, entry: _Entry) -> bool:
        mean = self._average(entry.line)
        return mean.high < 1 if mean.is_known else mean.value * NOISE < 1

    def _has_stopped(self, line: Line) -> bool:
        return any(line.cell is each.cell for each in self.stopped)

    def _beats(self, line: Line, other: Line) -> bool:
        """Return whether the runs show that one cell is better than another."""
        own = self._score(line)
        theirs = self._score(other)
        if not theirs:
            return not self._has_stopped(other)
        seeds = sorted(own.keys() & theirs.keys())
        lead = self._average(line).value / self._average(other).value
        if lead <= 1 + max(each.uncertainty if each.is_rough else 0.0 for each in (line, other)):
            return False
        if seeds and (paired := ratio([own[seed] for seed in seeds], [theirs[seed] for seed in seeds])).is_known:
            return paired.low > 1 and lead > EXACT
        is_exact = line.cell.kind != "real" and self.key not in (TARGET, _SPEEDUP)
        return lead > (EXACT if is_exact else NOISE)

    def _describe_place(self, entry: _Entry) -> str:
        """Return the value of the setting at the optimum, and whether it lies at an end of the sweep."""
        if entry.series.is_constant:
            return ""
        values = [*entry.series.points]
        ends = {values[0]: " (the least tried)", values[-1]: " (the most tried)"} if len(values) > 1 else {}
        return f" at {self.sweep.describe_value(entry.value)}{ends.get(entry.value, '')}"

    def _describe_result(self, line: Line) -> str:
        """Return a cell's result, and how certain it is."""
        mean = self._average(line)
        basis = "one run" if mean.size == 1 else f"{counted(len(line.cell.runs), 'run')}"
        if self.key == _SPEEDUP:
            result = f"a speedup of {'about ' * line.has_rough_speedup}{factor(mean.value)}"
            basis = f"95% interval {factor(mean.low)} to {factor(mean.high)}" if mean.is_known else basis
        elif self.key == TARGET:
            result = f"{describe_time(line)} to the target"
        elif self.table.unit:
            result = f"a predicted {describe_rate(line, self.table.unit)}"
        elif self.key == STEP or not (rate := quantity(line.cell, partial(value, key=_THROUGHPUT))):
            result = f"{describe_time(line)} {'a step' if self.key == STEP else 'an epoch'}"
        else:
            result = f"{written(rate.value)} samples a {'virtual ' * (line.cell.kind != 'real')}second"
        is_disturbed = any(run.is_disturbed or run.has_disturbed_baseline for run in line.cell.runs)
        return f"{result} ({basis}{', disturbed' * is_disturbed}{', doubtful' * bool(line.doubt)})"

    def _describe_failure(self, line: Line) -> str:
        if line.cell.has_blown_up:
            return "blows up"
        if self._has_stopped(line):
            return ""
        failure = "does not hold the target" if line.lost else "misses the target"
        return failure if line.failed_share == 1 else f"{failure} in some runs"

    def _list_entries(self, entries: Sequence[_Entry], named: Series | None = None) -> str:
        """Return the names of some cells, or their number if they are many. The sentence has `named` already."""
        names = list(dict.fromkeys(self._name_entry(entry, named) for entry in entries))
        return " and ".join(names) if len(names) <= NAMED else f"{len(names)} settings"

    def _name_entry(self, entry: _Entry, named: Series | None) -> str:
        place = self.sweep.describe_value(entry.value)
        if len(self.sweep.series) == 1 or entry.series is named:
            return place if self.sweep.setting != WORKERS else f"the run with {place}"
        return entry.series.pair if entry.series.is_constant else f"{entry.series.pair} at {place}"
