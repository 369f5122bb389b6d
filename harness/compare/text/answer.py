"""The first lines of a comparison: its conclusion or its fastest run, and whether the simulator was right."""

from collections.abc import Iterator, Sequence

from harness.compare.ranking.best_baseline import Baseline
from harness.compare.ranking.lines import SCRIPT_STEP, TARGET, RankedLine
from harness.compare.ranking.rows import RankingTable
from harness.compare.text.caveats import caveats
from harness.compare.text.conclusion import conclude, conclude_family
from harness.compare.text.limits import describe_limits
from harness.compare.text.partners import described, name_algorithm, name_hardware
from harness.compare.text.sentences import (
    counted,
    describe_interval,
    describe_rate,
    describe_ratio,
    describe_time,
    describe_unranked_baseline,
    lead_phrase,
    name_marks,
)
from harness.compare.text.simulator import judge_simulator, list_true_twins
from harness.compare.verdict.contests import KINDS, hold_main_contest
from harness.compare.verdict.decisions import Winner, find_faster_baseline, winner
from harness.compare.verdict.duels import is_baseline_unranked, judge_speedup
from harness.compare.verdict.judge import TIED, UNDECIDED
from harness.compare.verdict.undecided import Undecided
from harness.records.time_scale import ID
from harness.target import LOSS
from harness.terminal.caveats import SPEEDUP, TIME


def answer(table: RankingTable) -> Iterator[tuple[str, str]]:
    """Yield the main conclusions of a comparison and then their caveats, as pairs of a label and a sentence."""
    yield from headlines(table)
    yield from caveats(table)


def headlines(table: RankingTable) -> Iterator[tuple[str, str]]:
    """Yield the lines above a ranking: the conclusion, and then its details."""
    yield from summarize(table)
    yield from list_details(table)


def summarize(table: RankingTable) -> Iterator[tuple[str, str]]:
    """Yield the conclusion or, if a table has none, its fastest rows."""
    conclusion = conclude(table)
    if conclusion:
        yield "conclusion", conclusion
    else:
        for kind in KINDS:
            yield from _name_fastest(table, kind)
        if list_true_twins(table):
            yield "simulator", judge_simulator(table)
    across_tables = conclude_family(table)  # for a sweep over a setting of the problem, which has several tables
    if across_tables:
        yield "all tables", across_tables


def list_details(table: RankingTable) -> list[tuple[str, str]]:
    """Return the lines after the conclusion: each clock's limits and fastest row, the baselines, and the errors."""
    details = []
    for kind in KINDS:
        details += [("limit", sentence) for sentence in describe_limits(table, kind)]
        details += _name_fastest(table, kind)
    for baseline in table.baselines:
        details.append((f"{baseline.cell.kind} baseline", _describe_baseline(table, baseline)))
    details.append(("simulator", judge_simulator(table)))
    already_shown = " ".join(sentence for _, sentence in summarize(table))
    return [(label, sentence) for label, sentence in details if sentence and sentence not in already_shown]


def _name_fastest(table: RankingTable, kind: str) -> Iterator[tuple[str, str]]:
    """Yield the line about the fastest row of a clock. If the sequential baseline is faster, its line comes first."""
    contest = hold_main_contest(table, kind)
    if contest is None:
        return
    races = contest.races  # the rows that stopped too early to have lost
    label = f"fastest {kind}"
    baseline_win = find_faster_baseline(table, kind)
    # A row that stopped before the baseline reached the target might still beat the baseline.
    if baseline_win and all(race.stopped_s >= baseline_win.first.reach.time_s for race in races):
        yield label, _describe_winning_baseline(baseline_win)
        if len(contest.lines) < 2:
            return
        label = "next"
    elif table.key == SCRIPT_STEP and not table.unit:
        label += " step"  # more workers may do more in a step
    if races:
        yield label, _describe_open_races(races)
    else:
        yield label, _describe_fastest(table, kind)


def _describe_fastest(table: RankingTable, kind: str) -> str:
    """Return the result of a clock's fastest row, with its lead and its speedup if all its runs held the target."""
    lines = table.on(kind)
    contest = hold_main_contest(table, kind)
    first = contest.standing[0] if contest and lines[0].reach.reached else lines[0]  # the leader, or the closest miss
    if first.is_invalid:
        return "no run has a valid time"
    if table.key != TARGET and first.cell.has_blown_up:
        return "no run has a result"
    if first.failed_share == 1:  # all of its runs missed the target, or fell back from it
        return _describe_missed_target(table, lines)
    result = f"at {describe_rate(first, table.unit)}" if table.unit else f"in {describe_time(first)}"
    sentence = f"{described(first.cell)}, {result}"
    for word in name_marks(first, TIME):  # "disturbed" or "doubtful"
        sentence += f" ({word})"
    if first.lost:
        return f"{sentence}, but {len(first.lost)} of its {len(first.cell.runs)} runs did not hold the target"
    if first.reached:  # words such as "2 of 3 seeds"; empty if all runs reached the target
        return f"{sentence}, but only {first.reached} reached the target"
    comparisons = "; ".join(filter(None, [_describe_lead(table, kind), _describe_speedup(first)]))
    return f"{sentence}: {comparisons}" if comparisons else sentence


def _describe_missed_target(table: RankingTable, lines: Sequence[RankedLine]) -> str:
    """Return a sentence which says that no row of a clock has held the target, and names the row that came closest."""
    sentence = "no run reached the target"
    if any(line.lost for line in lines):
        sentence = "no run held the target"
    if lines[-1].is_invalid:  # invalid rows are ranked last, so this finds any
        sentence += " with a valid time"
    closest = lines[0]
    if closest.missed_loss is None or closest.cell.has_blown_up:
        return sentence
    name = "a loss of" if table.target.metric == LOSS else table.target.metric
    return f"{sentence}; {described(closest.cell)} came closest, with {name} {closest.missed_loss:.3g}"


def _describe_lead(table: RankingTable, kind: str) -> str:
    """Return the lead of a clock's fastest row over the next, or why it has none; "" if it is the only row."""
    contest = hold_main_contest(table, kind)
    if contest and contest.unlike_rivals:
        return "other methods learn differently, so throughput names no winner"
    won = winner(table, kind)
    if won:
        return lead_phrase(won)
    if contest and len(contest.lines) > 1:
        if any(line.is_invalid for line in contest.lines):
            return "no other row has a valid time with all its runs"
        if any(line.lost for line in contest.lines):
            return "all others missed or lost the target in at least one run"
        return "all others missed the target in at least one run"
    if len(table.on(kind)) > 1:
        return "no other method ran under its condition"
    return ""


def _describe_winning_baseline(won: Winner) -> str:
    lead = f"{lead_phrase(won)}, which reached the target in {describe_time(won.second)}"
    if won.second.lost:
        lead = f"the next, {described(won.second.cell)}, did not hold the target"
    return f"the sequential baseline, in {describe_time(won.first)}: {lead}"


def _describe_open_races(races: Sequence[Undecided]) -> str:
    leader = races[0].leader
    reached = f"{described(leader.cell)} reached the target in {describe_time(leader)}"
    if leader.reached:
        reached += f" ({leader.reached})"
    return f"undecided: {reached}, but {counted(len(races), 'row')} stopped earlier"


def _describe_speedup(line: RankedLine) -> str:
    """Return how a row compares with its baseline, with the interval and any doubts; "" if it has no speedup."""
    speedup = line.speedups.get("time_to_target")
    if line.key == TARGET and is_baseline_unranked(line):
        return f"undecided against its baseline, which {describe_unranked_baseline(line)}"
    if not speedup:
        return ""
    phrase = f"{describe_ratio(speedup)} as fast as its baseline"
    if line.has_rough_speedup:
        phrase = f"about {phrase}"
    if line.cell.values("speedup/timings"):
        phrase += " in repeated timings"
    verdict = judge_speedup(line)
    remarks = [describe_interval(speedup, verdict.has_one_seed if verdict else line.cell.has_one_seed)]
    remarks += name_marks(line, SPEEDUP)
    if any(remarks):
        phrase += f" ({', '.join(filter(None, remarks))})"
    if verdict and verdict.outcome in (TIED, UNDECIDED):
        phrase += ", which is a tie" if verdict.outcome == TIED else ", which is undecided"
    return phrase


def _describe_baseline(table: RankingTable, baseline: Baseline) -> str:
    """Return which sequential setting the rows of a machine are compared with, and how it was chosen."""
    cell = baseline.cell
    line = RankedLine(cell, table.key)
    sentence = f"{name_algorithm(cell)} on {name_hardware(cell)}"
    if table.key == TARGET:
        if line.time:
            sentence += f", in {describe_time(line)}"
        elif cell.first_run.config:  # the baseline's files could still be read
            sentence += ", which missed the target"
        else:
            sentence += ", whose folder is gone"
        if line.reached:
            sentence += f" ({line.reached})"
        if line.lost:
            sentence += " (not held)"
    sentence += f": {_describe_tuning(baseline)}"
    timings = {(run.id, round(run.time_scale, 6)) for run in cell.runs}
    if len(timings) > len({run.id for run in cell.runs}):  # some run was timed again, and appears once for each timing
        sentence += "; its time is the mean of several timings, of which each speedup uses one"
    num_other_rows = _count_rows_with_another_baseline(table, baseline)
    if num_other_rows:
        sentence += f"; another baseline is kept for {counted(num_other_rows, 'row')}"
    return sentence


def _describe_tuning(baseline: Baseline) -> str:
    if baseline.is_tuned:
        return "tuned, and the best of the sequential settings tried"
    if baseline.is_from_recipe:
        return "the problem's recipe has measured its settings as the best"
    if baseline.has_suited_rate:
        return "its learning rate suits the problem"
    if baseline.tried > 1:
        return f"only the best of the {baseline.tried} sequential settings tried; baseline=tuned tunes it"
    return "the only sequential setting tried; baseline=tuned tunes it"


def _count_rows_with_another_baseline(table: RankingTable, baseline: Baseline) -> int:
    count = 0
    for line in table.on(baseline.cell.kind):
        compared_runs = [run for run in line.cell.runs if ID in run.summary]
        if any(baseline.serves(run) and not baseline.is_that_of(run) for run in compared_runs):
            count += 1
    return count
