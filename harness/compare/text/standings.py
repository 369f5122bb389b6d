"""The sentences on a single contest: which methods are the fastest, whether they beat one worker, and which lose."""

from collections.abc import Callable, Sequence
from functools import partial
from itertools import pairwise

from harness.compare.ranking.lines import TARGET, Line
from harness.compare.text.sentences import ONE_WORKER, describe_ratios, join_clauses, join_words, name_marks
from harness.compare.verdict.contests import Contest
from harness.compare.verdict.duels import (
    is_baseline_gone,
    is_baseline_unranked,
    judge_lines,
    judge_speedup,
    judge_stopped_baseline,
)
from harness.compare.verdict.judge import LOST, TIED, UNDECIDED, WON
from harness.records.trend import Trend
from harness.terminal.caveats import SPEEDUP, TIME

LONGEST_LIST = 80  # a list of names with more characters is cut short
_ENDS = {Trend.PROMISING: "stopped too early", Trend.SLOW: "learned too slowly", Trend.STALLED: "stalled"}

Name = Callable[[Sequence[Line]], str]  # a function that names some cells, as in "ddp and gossip"


def describe_standings(contest: Contest) -> list[str]:
    """Return up to three sentences on a contest that has a leader."""
    name = partial(name_cells, contest)
    leader = contest.finishers[0]
    front = [leader, *contest.tied]  # the leader, and the cells that it does not beat
    if len(contest.lines) == 1:
        return list(filter(None, [_describe_speedups(contest, front, name)]))
    speedups = _describe_speedups(contest, front, name, pronoun="It" if len(front) == 1 else "They")
    losers = join_clauses([describe_beaten(contest, name, name([leader])), *describe_failures(contest, name)])
    return list(filter(None, [_describe_front(contest, front, name), speedups, losers]))


def describe_beaten(contest: Contest, name: Name, leader: str) -> str:
    """Return a clause on the cells that the leader beats; "" if there are none."""
    beaten = [line for line in contest.finishers[1:] if contest.judge_against(line).wins]
    if not beaten:
        return ""
    ratios = describe_ratios([contest.judge_against(line).lead for line in beaten])
    verb = "takes" if len(beaten) == 1 else "take"
    return f"{name(beaten)} {verb} {ratios} as long as {leader}{_describe_marks(beaten, TIME)}"


def describe_failures(contest: Contest, name: Name) -> list[str]:
    """Return a clause for each reason for which cells have no result."""
    finishers = set(map(id, contest.finishers))
    stopped = {id(race.line) for race in contest.races}
    lines_by_failure: dict[str, list[Line]] = {}
    for line in contest.lines:
        if id(line) not in finishers:
            failure = "stopped too early to be ranked" if id(line) in stopped else _name_failure(line)
            lines_by_failure.setdefault(failure, []).append(line)
    return [f"{name(lines)} {failure}" for failure, lines in lines_by_failure.items()]


def describe_unranked_baseline(line: Line) -> str:
    """Return why the baseline of a cell has no time to the target, as a predicate such as "stalled"."""
    if is_baseline_gone(line):
        return "has no stored curve"
    return _ENDS[judge_stopped_baseline(line)]


def _name_failure(line: Line) -> str:
    if line.has_never_averaged:
        return "ended before the first average"
    if line.is_invalid:
        return "had no valid time"
    if line.cell.has_blown_up:
        have_all_blown_up = all(run.has_blown_up for run in line.cell.runs)
        return "blew up" if have_all_blown_up else "blew up in some runs"
    failure = "did not hold the target" if line.lost else "missed the target"
    return failure if line.failed_share == 1 else f"{failure} in some runs"


def _describe_front(contest: Contest, front: Sequence[Line], name: Name) -> str:
    """Return the sentence on the leader and the cells that it does not beat."""
    fastest = "the fastest so far" if contest.races else "the fastest"  # a cell that stopped early may yet be faster
    if len(front) == 1:
        return f"{name(front)} is {fastest}"
    verdicts = list(map(contest.judge_against, contest.tied))
    is_everyone = len(front) == len(contest.lines)
    if all(verdict.outcome == TIED for verdict in verdicts):
        return f"{name(front)} tie" if is_everyone else f"{name(front)} tie as {fastest}"
    has_one_seed = all(line.cell.has_one_seed for line in front)
    runs = "one seed" if has_one_seed else "these runs"
    # Do not call the front one group if a beaten cell ranks among its cells, or if one of them beats the next.
    is_interrupted = front[-1] is not contest.finishers[len(front) - 1]
    if is_interrupted or any(judge_lines(faster, slower, contest.key).wins for faster, slower in pairwise(front)):
        return f"{name([front[0]])} leads, but {runs} cannot separate it from {name(contest.tied)}"
    if is_everyone:
        return f"{runs} cannot separate {name(front)}"
    return f"{name(front)} are {fastest}, and {runs} cannot separate them"


def _describe_speedups(contest: Contest, front: Sequence[Line], name: Name, pronoun: str = "") -> str:
    """Return how the cells in `front` compare with one worker, in a clause for each outcome; "" without a baseline.

    If all of them have the same outcome, `pronoun` replaces their names, which the sentence before has given.
    """
    if contest.key == TARGET and is_baseline_unranked(front[0]):
        return f"{name([front[0]])} is undecided against {ONE_WORKER}, which {describe_unranked_baseline(front[0])}"
    verdicts = [(line, judge_speedup(line, contest.key)) for line in front]
    clauses = []
    for outcome in (WON, TIED, UNDECIDED, LOST):
        matching = [(line, verdict) for line, verdict in verdicts if verdict and verdict.outcome == outcome]
        if not matching:
            continue
        lines = [line for line, _ in matching]
        subject = pronoun if pronoun and len(lines) == len(front) else name(lines)
        ratios = describe_ratios([verdict.lead for _, verdict in matching])
        claims = {
            WON: f"{ratios} as fast as {ONE_WORKER}",
            TIED: f"tied with {ONE_WORKER}",
            UNDECIDED: f"undecided against {ONE_WORKER}",
            LOST: f"slower than {ONE_WORKER}, at {ratios} its speed",
        }
        clause = f"{subject} {'is' if len(lines) == 1 else 'are'} {claims[outcome]}"
        clauses.append(clause + _describe_marks(lines, SPEEDUP))
    return join_clauses(clauses)


def _describe_marks(lines: Sequence[Line], number: str) -> str:
    """Return words such as " (disturbed)" if some cells have a caveat on `number`, `TIME` or `SPEEDUP`; else ""."""
    marks = sorted({word for line in lines for word in name_marks(line, number)})
    return f" ({', '.join(marks)})" if marks else ""


def name_cells(contest: Contest, lines: Sequence[Line]) -> str:
    """Return the methods of some cells, with their conditions if the contest has several."""
    design = contest.design
    varied = []
    for factor in design.condition_factors:
        if len({design.get_value(line.cell, factor) for line in contest.lines}) > 1:
            varied.append(factor)
    names: list[str] = []
    for line in lines:
        condition = design.name_condition(design.get_values(line.cell, varied))
        name = " with ".join(filter(None, [design.name_method(line.cell), condition]))
        num_left = len(lines) - len(names)  # with this one; a single last name is never replaced by "1 others"
        if names and num_left > 1 and len(", ".join([*names, name])) > LONGEST_LIST:
            return join_words([*names, f"{num_left} others"])
        names.append(name)
    return join_words(names)
