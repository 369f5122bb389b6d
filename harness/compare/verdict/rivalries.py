"""Follows the duel of two methods through the conditions of a map of winners, to find where each is faster.

If a map has several algorithms, each competes with its best setting under a condition. The *favourite* is the
competitor that leads under the most conditions, and it meets each of the others.
"""

from collections import Counter
from collections.abc import Sequence
from typing import NamedTuple

from harness.compare.grouping.statistics import Interval
from harness.compare.ranking.lines import Line
from harness.compare.verdict.contests import Contest
from harness.compare.verdict.duels import collect_times, is_baseline_gone, judge_lines, judge_stopped_baseline
from harness.compare.verdict.judge import LOST, WON, combine_outcomes
from harness.compare.verdict.undecided import undecided
from harness.records.trend import Trend

STOPPED = "stopped"  # the outcome if a run stopped too early to have lost
STALLED = "stalled"  # the same if that run is the baseline, and its curve does not lead to the target
GONE = "gone"  # the outcome if the baseline's curve cannot be found


class Meeting(NamedTuple):
    """How one side has done against the other under one condition.

    Args:
        outcome: one of the judge's outcomes, `STOPPED`, `STALLED` or `GONE`; "" if neither side has a result.
        lead: the slower side's time divided by the faster one's, if one has won and both have a time.
    """

    contest: Contest
    outcome: str
    lead: Interval | None = None


class Rivalry(NamedTuple):
    """The meetings of the favourite with the best of some rivals.

    Args:
        rivals: the names of the rivals; empty if they are not the same in all meetings.
    """

    favourite: str
    rivals: list[str]
    meetings: list[Meeting]


def list_rivalries(contests: Sequence[Contest], most: int) -> list[Rivalry]:
    """Return at most `most` rivalries, the strongest rival first. The last one is against the best of all the rest."""
    competitors = _enter_competitors(contests)
    first_places: Counter[str] = Counter()  # by competitor, the contests that it leads against at least one rival
    ranks: Counter[str] = Counter()  # the sum of its ranks, which breaks ties
    for contest, lines_by_name in zip(contests, competitors, strict=True):
        for rank, name in enumerate(lines_by_name):
            if rank == 0 and len(lines_by_name) > 1 and contest.leader is not None:
                first_places[name] += 1
            ranks[name] += rank
    if not ranks:
        return []
    favourite, *rivals = sorted(ranks, key=lambda name: (-first_places[name], ranks[name]))
    single_rivals, other_rivals = rivals[: most - 1], rivals[most - 1 :]
    groups = [[name] for name in single_rivals] + [other_rivals]
    rivalries = [_follow_duel(favourite, names, contests, competitors) for names in groups]
    if 1 < len(rivals) < most:  # there is room to compare the two strongest rivals, if each beats the other somewhere
        between_rivals = _follow_duel(rivals[0], [rivals[1]], contests, competitors)
        if {WON, LOST} <= {meeting.outcome for meeting in between_rivals.meetings}:
            rivalries.append(between_rivals)
    return [rivalry for rivalry in rivalries if rivalry.meetings]


def _follow_duel(
    favourite: str, rivals: list[str], contests: Sequence[Contest], entries: Sequence[dict[str, list[Line]]]
) -> Rivalry:
    """Return the favourite's meetings with some rivals. `entries` has the cells of each contest by competitor."""
    meetings = []
    line_ups = set()  # the different sets of rivals that the meetings have
    for contest, lines_by_name in zip(contests, entries, strict=True):
        present = tuple(name for name in rivals if name in lines_by_name)
        if present and favourite in lines_by_name:
            rival_lines = [line for name in present for line in lines_by_name[name]]
            meetings.append(_judge_meeting(contest, lines_by_name[favourite], rival_lines))
            line_ups.add(present)
    constant_rivals = list(line_ups.pop()) if len(line_ups) == 1 else []
    return Rivalry(favourite, constant_rivals, meetings)


def meet_baseline(contest: Contest) -> Meeting:
    """Return how the sequential baseline has done against the best method under a condition."""
    result = contest.result
    if result.is_led_by_baseline:
        duel = result.closest_duel
        lead = duel.verdict.lead if duel and duel.verdict else None
        return Meeting(contest, STOPPED if result.has_stopped_rival else result.outcome, lead)
    for duel in result.duels:
        if duel.rival is None and duel.verdict is None:  # the rival is the baseline, and it has no time
            if is_baseline_gone(contest.finishers[0]):
                return Meeting(contest, GONE)
            is_promising = judge_stopped_baseline(contest.finishers[0]) == Trend.PROMISING
            return Meeting(contest, STOPPED if is_promising else STALLED)
        if duel.rival is None and duel.verdict:
            return Meeting(contest, duel.verdict.reverse().outcome, duel.verdict.lead)
    return Meeting(contest, "")


def _enter_competitors(contests: Sequence[Contest]) -> list[dict[str, list[Line]]]:
    """Return the valid cells of each contest by the names of their competitors, the best first."""
    design = contests[0].design
    methods_by_option: dict[str, set[str]] = {}  # for each algorithm, such as "diloco", the names of its variants
    for contest in contests:
        for line in contest.lines:
            methods_by_option.setdefault(line.cell.option, set()).add(design.name_method(line.cell))
    has_several_algorithms = len(methods_by_option) > 1 and "algorithm" in design.method_factors
    entries = []
    for contest in contests:
        lines_by_name: dict[str, list[Line]] = {}
        finisher_ids = set(map(id, contest.finishers))
        for line in contest.finishers + [line for line in contest.lines if id(line) not in finisher_ids]:
            name = design.name_method(line.cell)
            if has_several_algorithms and len(methods_by_option[line.cell.option]) > 1:  # its variants compete as one
                name = f"the best {line.cell.option}"
            if not line.is_invalid:
                lines_by_name.setdefault(name, []).append(line)
        entries.append(lines_by_name)
    return entries


def _judge_meeting(contest: Contest, own_lines: Sequence[Line], rival_lines: Sequence[Line]) -> Meeting:
    """Judge the best cell of one side, which is the first of `own_lines`, against all cells of the other side."""
    has_result = bool(collect_times(own_lines[0], contest.key).by_seed)
    finishers = [line for line in rival_lines if collect_times(line, contest.key).by_seed]
    if contest.leader is None or not (has_result or finishers):
        return Meeting(contest, "")
    if undecided([*own_lines, *rival_lines]):
        return Meeting(contest, STOPPED)
    if not (has_result and finishers):
        return Meeting(contest, WON if has_result else LOST)
    verdicts = [judge_lines(own_lines[0], line, contest.key) for line in finishers]
    verdicts.sort(key=lambda verdict: verdict.lead.value)
    for verdict in verdicts:
        if verdict.outcome == LOST:
            return Meeting(contest, LOST, verdict.reverse().lead)
    return Meeting(contest, combine_outcomes(verdict.outcome for verdict in verdicts), verdicts[0].lead)
