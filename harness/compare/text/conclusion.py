"""The conclusion of a study on one clock, in at most three short sentences.

With several methods under several conditions, it says which method wins where. Otherwise it names the optimum of the
swept number. `limits.py` explains the result.
"""

from collections.abc import Sequence
from functools import partial
from typing import Any

from harness.compare.grouping.design import Design, order_value
from harness.compare.grouping.quantities import quantity, value
from harness.compare.ranking.lines import EPOCH, STEP, TARGET, Line
from harness.compare.ranking.rows import Table
from harness.compare.ranking.sweeps import Sweep, find_sweeps
from harness.compare.reading.settings import COLUMNS
from harness.compare.text.sentences import counted, describe_rate, describe_time, doubt_predictions, factor, join_words
from harness.compare.verdict.contests import THROUGHPUT, Contest, hold_main_contest, is_slowdown, list_map_contests
from harness.terminal.summary import written

SENTENCES = 3
NAMED = 2  # the most cells that a sentence lists by name
ONLY_THROUGHPUT = "No setting held the target, so only throughput is compared"


def conclude(table: Table, kind: str) -> str:
    """Return the conclusion for one clock, "real" or "simulated"; "" if there is neither a map nor a swept number."""
    if table.key not in (TARGET, EPOCH, STEP):
        return ""
    contests = list_map_contests(table, kind)
    if contests:
        return _join_sentences(_conclude_map(table, contests))
    contest = hold_main_contest(table, kind)
    sweep = find_main_sweep(table, kind)
    if contest is None or contest.leader is None or sweep is None:
        return ""
    return _join_sentences(_conclude_optimum(table, contest, sweep))


def conclude_family(table: Table, kind: str) -> str:
    """Return which method wins in which table of a sweep over a setting of the problem; "" for other tables."""
    contests = list_map_contests(table.family, kind) if table.family else []
    return _join_sentences(_describe_winners(contests)) if contests else ""


def find_main_sweep(table: Table, kind: str) -> Sweep | None:
    """Return the table along the number with the most values on one clock; None if that clock varies no number."""
    for sweep in find_sweeps(table):
        lengths = [len(series.lines) for series in sweep.series if series.kind == kind]
        is_varied = max(lengths, default=0) > 1 or (len(lengths) > 1 and sweep.is_scattered)
        if sweep.design is table.design and is_varied:
            return sweep
    return None


def _join_sentences(sentences: Sequence[str]) -> str:
    return " ".join(f"{sentence}." for sentence in sentences if sentence)


def _conclude_map(table: Table, contests: Sequence[Contest]) -> list[str]:
    """Return the winners, and then the gravest caveat or else the best speedup."""
    if not any(contest.leader for contest in contests):
        return []
    sentences = _describe_winners(contests)
    kind = contests[0].lines[0].cell.kind
    main = hold_main_contest(table, kind)
    best = main.standing[0] if main else table.on(kind)[0]
    if contests[0].key == THROUGHPUT:
        sentences.append(ONLY_THROUGHPUT)
    elif any(map(_rests_on_unsafe_predictions, contests)):
        sentences.append("Some of these leads may lie within the error of the predictions")
    elif all(is_slowdown(line) for line in table.on(best.cell.kind) if line.reach.reached):
        sentences.append("No setting beats sequential training")
    elif "time_to_target" in best.speedups:
        design = table.design
        condition = _describe_condition(design, design.get_values(best.cell, design.condition_factors))
        result = _describe_result(table, best, TARGET)
        sentences.append(f"The fastest run is {design.name_method(best.cell)} {condition}, with {result}")
    return sentences


def _describe_winners(contests: Sequence[Contest]) -> list[str]:
    """Return a sentence on the method that wins most often, and one on all other conditions."""
    wins: dict[str, list[Contest]] = {}
    whole_algorithms = {contest.winner for contest in contests if contest.tied}
    for contest in contests:
        if contest.winner:
            option = contest.finishers[0].cell.option
            wins.setdefault(option if option in whole_algorithms else contest.winner, []).append(contest)
    winners = sorted(wins, key=lambda name: -len(wins[name]))
    machines = {line.cell.machine for contest in contests for line in contest.lines}
    opening = f"On {machines.pop()}" if len(machines) == 1 else f"In {contests[0].lines[0].cell.kind} runs"
    if not winners and all(contest.tied and not contest.races for contest in contests):
        return [f"{opening}, the fastest methods tie {_describe_region(contests, contests)}"]
    if not winners:
        first = f"{opening}, no condition has a winner"
    else:
        first = f"{opening}, {_describe_wins(winners[0], wins[winners[0]], contests)}"
    others = winners[1:]
    if len(others) == 1:
        clauses = [_describe_wins(others[0], wins[others[0]], contests)]
    else:
        clauses = [f"{name} wins {len(wins[name])}" for name in others[:NAMED]]
        if len(others) > NAMED:
            clauses.append(f"other methods win {sum(len(wins[name]) for name in others[NAMED:])}")
    rest = _count_open_contests(contests)
    if clauses and rest:
        return [first, f"{', '.join(clauses)}, and {join_words(rest)}"]
    if clauses:
        return [first, join_words(clauses)]
    return [first, join_words(rest).capitalize()]


def _describe_wins(winner: str, won: Sequence[Contest], contests: Sequence[Contest]) -> str:
    """Return where a method wins and by how much, such as "gossip wins from 4 workers on, by 1.20x to 1.50x"."""
    sentence = f"{winner} wins {_describe_region(won, contests)}"
    leads = sorted(contest.verdict.lead.value for contest in won if contest.verdict)
    if not leads or any(contest.winner != winner for contest in won):  # a variant's lead may be over another variant
        return sentence
    margins = dict.fromkeys([factor(leads[0]), factor(leads[-1])])
    return f"{sentence}, by {' to '.join(margins)}"


def _describe_region(won: Sequence[Contest], contests: Sequence[Contest]) -> str:
    """Return the values of one factor that mark exactly some conditions, or else the number of these conditions."""
    design = contests[0].design
    if len(won) == len(contests):
        return "under both conditions" if len(won) == 2 else f"under all {len(won)} conditions"
    for setting in design.condition_factors:
        values = sorted({contest.condition[setting] for contest in contests}, key=order_value)
        inside = [value for value in values if any(contest.condition[setting] == value for contest in won)]
        if sum(contest.condition[setting] in inside for contest in contests) > len(won):
            continue
        if len(inside) == 1:
            return _describe_condition(design, {setting: inside[0]})
        if None in values:
            continue
        if design.is_numeric(setting) and inside == values[: len(inside)]:
            return f"up to {design.name_value(setting, inside[-1])}"
        if design.is_numeric(setting) and inside == values[-len(inside) :]:
            return f"from {design.name_value(setting, inside[0])} on"
    return f"under {len(won)} of {len(contests)} conditions"


def _describe_condition(design: Design, values: dict[str, Any]) -> str:
    """Return a condition with its preposition, such as "at 4 workers" or "on sim_ethernet"."""
    name = design.name_condition(values)
    if all(value is None for value in values.values()):
        return f"with {name}"
    return f"on {name}" if next(iter(values)) in COLUMNS else f"at {name}"


def _count_open_contests(contests: Sequence[Contest]) -> list[str]:
    """Return a clause for each reason for which conditions have no winner."""
    undecided = sum(bool(contest.races) for contest in contests)
    empty = sum(contest.leader is None and not contest.races for contest in contests)
    ties = sum(not contest.winner for contest in contests) - undecided - empty
    clauses = []
    if ties:
        clauses.append("1 condition is a tie" if ties == 1 else f"{ties} conditions are ties")
    if undecided:
        clauses.append(f"runs stopped too early to decide {counted(undecided, 'condition')}")
    if empty:
        clauses.append(f"no method holds the target under {counted(empty, 'condition')}")
    return clauses


def _rests_on_unsafe_predictions(contest: Contest) -> bool:
    if not (contest.winner and contest.leader and contest.runner_up and contest.verdict):
        return False
    return bool(doubt_predictions(contest.leader, contest.runner_up, contest.verdict.lead.value))


def _conclude_optimum(table: Table, contest: Contest, sweep: Sweep) -> list[str]:
    """Return the best cell with those that tie, its lead over another algorithm, and the caveats."""
    best = contest.finishers[0]
    machines = {line.cell.machine for line in table.on(best.cell.kind)}
    opening = f"On {machines.pop()}" if len(machines) == 1 else f"In {best.cell.kind} runs"
    result = _describe_result(table, best, contest.key)
    if contest.tied and len(contest.tied) == len(contest.finishers) - 1:
        optimum = f"{opening}, {_list_cells(contest.finishers, sweep)} tie, and the best has {result}"
    else:
        optimum = f"{opening}, {sweep.find_series(best).subject} does best{_describe_place(best, sweep)}, with {result}"
        if contest.tied:
            verb = "ties" if len(contest.tied) == 1 else "tie"
            optimum += f", but {_list_cells(contest.tied, sweep, named=best)} {verb} with that"
    caveats = []
    if contest.races:
        caveats.append(f"{_list_cells([race.line for race in contest.races], sweep)} stopped too early to be ranked")
    if contest.key == THROUGHPUT:
        caveats.append(ONLY_THROUGHPUT)
    elif all(is_slowdown(line) for line in table.on(best.cell.kind) if line.reach.reached):
        caveats.append("No setting beats sequential training")
    if len(caveats) == SENTENCES - 1:
        return [optimum, *caveats]
    return [optimum, _describe_lead(contest), *caveats]


def _describe_lead(contest: Contest) -> str:
    """Return by how much the leader beats the best other algorithm under its condition; "" if it does not."""
    for line in contest.finishers if "algorithm" in contest.design.method_factors else ():
        if line.cell.option != contest.finishers[0].cell.option:
            verdict = contest.judge_against(line)
            name = contest.design.name_method(line.cell)
            return f"That is {factor(verdict.lead.value)} as fast as {name}" if verdict.wins else ""
    return ""


def _describe_place(line: Line, sweep: Sweep) -> str:
    """Return a cell's value of the swept setting, and whether it lies at an end of the sweep."""
    series = sweep.find_series(line)
    if series.is_constant:
        return ""
    values = list(series.lines)
    number = sweep.get_value(line)
    place = f" at {sweep.describe_value(number)}"
    if len(values) > 1 and number == values[0]:
        return f"{place} (the least tried)"
    if len(values) > 1 and number == values[-1]:
        return f"{place} (the most tried)"
    return place


def _describe_result(table: Table, line: Line, key: str) -> str:
    """Return a cell's result, and how certain it is."""
    remarks = ["one run" if len(line.cell.runs) == 1 else counted(len(line.cell.runs), "run")]
    speedup = line.speedups.get("time_to_target")
    rate = quantity(line.cell, partial(value, key=THROUGHPUT))
    if key == TARGET and speedup:
        about = "about " if line.has_rough_speedup else ""
        result = f"a speedup of {about}{factor(speedup.value)}"
        if speedup.is_known:
            remarks = [f"95% interval {factor(speedup.low)} to {factor(speedup.high)}"]
            if line.cell.has_one_seed:
                remarks.append("for one seed")
    elif key == TARGET:
        result = f"{describe_time(line)} to the target"
    elif table.unit:
        result = f"a predicted {describe_rate(line, table.unit)}"
    elif key == STEP or rate is None:
        result = f"{describe_time(line)} {'a step' if key == STEP else 'an epoch'}"
    else:
        second = "second" if line.cell.kind == "real" else "virtual second"
        result = f"{written(rate.value)} samples a {second}"
    if any(run.is_disturbed or run.has_disturbed_baseline for run in line.cell.runs):
        remarks.append("disturbed")
    if line.doubt:
        remarks.append("doubtful")
    return f"{result} ({', '.join(remarks)})"


def _list_cells(lines: Sequence[Line], sweep: Sweep, named: Line | None = None) -> str:
    """Return the names of some cells, or their number if they are many. The sentence has the series of `named`."""
    if len(lines) > NAMED:
        return f"{len(lines)} settings"
    is_one_series = len({series.pair for series in sweep.series}) == 1
    names = []
    for line in lines:
        series = sweep.find_series(line)
        if series.is_constant:
            names.append(series.subject)
        elif is_one_series or (named and series is sweep.find_series(named)):
            name = sweep.describe_value(sweep.get_value(line))
            names.append(name if "=" in name else f"the run with {name}")
        else:
            names.append(f"{series.subject} at {sweep.describe_value(sweep.get_value(line))}")
    return " and ".join(names)
