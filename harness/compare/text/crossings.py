"""The sentences on methods under several conditions: how they compare, where they cross, and where one worker wins."""

from collections.abc import Sequence
from typing import Any

from harness.compare.grouping.design import Design, order_value
from harness.compare.ranking.lines import EPOCH
from harness.compare.reading.settings import COLUMNS
from harness.compare.text.sentences import ONE_WORKER, describe_ratios, join_clauses, join_words
from harness.compare.verdict.contests import Contest
from harness.compare.verdict.judge import LOST, TIED, UNDECIDED, WON
from harness.compare.verdict.rivalries import GONE, STALLED, STOPPED, Meeting, list_rivalries, meet_baseline

LISTED = 3  # the most values that a sentence lists
# The words for outcomes without a winner. `_OPEN` is for later clauses, and `_OPEN_AT_FIRST` names both sides in {}.
_OPEN = {TIED: "they tie", UNDECIDED: "their order is undecided", STOPPED: "a run stopped too early to tell"}
_OPEN[STALLED] = "the baseline has stalled short of the target"
_OPEN[GONE] = "the baseline has no stored curve"
_OPEN_AT_FIRST = {
    TIED: "{} tie",
    UNDECIDED: "the order of {} is undecided",
    STOPPED: "a run stopped too early to rank {}",
    STALLED: "the baseline has stalled short of the target, which leaves the order of {} open",
    GONE: "the baseline has no stored curve, which leaves the order of {} open",
}


def compare_methods(contests: Sequence[Contest], most: int) -> list[str]:
    """Return at most `most` sentences, each of which compares the method that leads most often with its rivals."""
    sentences = []
    for favourite, rivals, meetings in list_rivalries(contests, most):
        clauses = _describe_meetings(favourite, _name_rivals(rivals), meetings, contests)
        without_result = [meeting.contest for meeting in meetings if not meeting.outcome]
        if clauses and without_result:
            clauses.append(f"neither has a result {_describe_region(without_result, contests)}")
        sentences.append(join_clauses(clauses))
    return list(filter(None, sentences))


def compare_with_baseline(contests: Sequence[Contest]) -> str:
    """Return the sentence that says where one worker is faster than all methods; "" without a baseline."""
    meetings = list(map(meet_baseline, contests))
    return join_clauses(_describe_meetings(_name_baseline(contests), "the best method", meetings, contests))


def _name_rivals(rivals: Sequence[str]) -> str:
    if len(rivals) == 1:
        return rivals[0]
    if len(rivals) == 2:
        return f"the faster of {join_words(rivals)}"
    return f"the best of the {len(rivals)} other methods" if rivals else "the best of the other methods"


def _describe_meetings(first: str, second: str, meetings: Sequence[Meeting], contests: Sequence[Contest]) -> list[str]:
    """Return a clause for each outcome that `first` has against `second`, with the conditions under which it has it.

    Only the first clause names both: "a is 2x as fast as b up to 4 workers", and then "b is 3x as fast at 8 workers".
    """
    clauses: list[str] = []
    for outcome in (WON, LOST, *_OPEN):
        matching = [meeting for meeting in meetings if meeting.outcome == outcome]
        if not matching:
            continue
        names_both = not clauses
        winner, loser = (first, second) if outcome == WON else (second, first)
        leads = [meeting.lead for meeting in matching if meeting.lead]  # there is no lead where the loser has no time
        if outcome in _OPEN:
            claim = _OPEN_AT_FIRST[outcome].format(f"{first} and {second}") if names_both else _OPEN[outcome]
        elif len(leads) == len(matching):
            claim = f"{winner} is {describe_ratios(leads)} as fast" + (f" as {loser}" if names_both else "")
        elif contests[0].key == EPOCH:  # the loser has blown up somewhere, but its epochs may be just as fast
            claim = f"{winner} ranks above {loser}" if names_both else f"{winner} ranks higher"
        else:  # the loser has missed the target somewhere
            claim = f"{winner} is faster than {loser}" if names_both else f"{winner} is faster"
        clauses.append(f"{claim} {_describe_region([meeting.contest for meeting in matching], contests)}")
    return clauses


def _name_baseline(contests: Sequence[Contest]) -> str:
    """Return the name of the sequential baseline, with its machine if conditions on other machines share it."""
    machines = set()
    baseline_machines: set[str] = set()
    worker_counts = set()
    for contest in contests:
        for line in contest.lines:
            machines.add(line.cell.machine)
            worker_counts.add(line.cell.num_workers)
            baseline_machines.update(run.baseline.machine for run in line.cell.runs if run.baseline)
    name = "the sequential baseline" if 1 in worker_counts else ONE_WORKER  # "one worker" could then mean a method too
    return f"{name} of {baseline_machines.pop()}" if len(machines) > 1 and len(baseline_machines) == 1 else name


def _describe_region(region: Sequence[Contest], contests: Sequence[Contest]) -> str:
    """Name `region`, a subset of `contests`: by one factor, as in "up to 4 workers", or else by counting them."""
    design = contests[0].design
    if len(region) == len(contests):
        return "under both conditions" if len(region) == 2 else f"under all {len(region)} conditions"
    varied = []
    for setting in design.condition_factors:
        values = sorted({contest.condition[setting] for contest in contests}, key=order_value)
        region_values = {contest.condition[setting] for contest in region}
        if len(values) > 1:
            varied.append(setting)
        num_with_these_values = sum(contest.condition[setting] in region_values for contest in contests)
        if num_with_these_values == len(region):  # no contest outside the region has one of them
            words = _describe_values(design, setting, sorted(region_values, key=order_value), values)
            if words:
                return words
    if len(region) == 1:
        return describe_condition(design, {setting: region[0].condition[setting] for setting in varied})
    return f"under {len(region)} of {len(contests)} conditions"


def _describe_values(design: Design, setting: str, region_values: Sequence[Any], all_values: Sequence[Any]) -> str:
    """Return `region_values`, some of a factor's ascending `all_values`, as a range or short list; "" if neither."""
    start = all_values.index(region_values[0])
    is_range = len(region_values) > 1 and region_values == all_values[start : start + len(region_values)]
    if is_range and design.is_numeric(setting) and None not in all_values:
        least = design.name_value(setting, region_values[0])
        most = design.name_value(setting, region_values[-1])
        if start == 0:
            return f"up to {most}"
        return f"from {least} on" if region_values[-1] == all_values[-1] else f"from {least} to {most}"
    if len(region_values) > LISTED:
        return ""
    return join_words([describe_condition(design, {setting: value}) for value in region_values])


def describe_condition(design: Design, values: dict[str, Any]) -> str:
    """Return a condition with its preposition, such as "at 4 workers" or "on sim_ethernet"."""
    name = design.name_condition(values)
    if all(value is None for value in values.values()):
        return f"with {name}"
    first_factor = next(iter(values))
    return f"on {name}" if first_factor in COLUMNS else f"at {name}"  # `COLUMNS` are problem, algorithm and hardware
