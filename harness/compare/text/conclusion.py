"""The conclusion of a study on one clock, in at most three short sentences.

With several methods under several conditions, it says which of them, or sequential training, wins where. Otherwise it
names the optimum of the swept number. `limits.py` explains the result.
"""

import re
from collections.abc import Sequence
from functools import partial
from typing import Any

from harness.compare.grouping.design import Design, order_value
from harness.compare.grouping.quantities import quantity, value
from harness.compare.ranking.lines import EPOCH, STEP, TARGET, Line
from harness.compare.ranking.rows import Table
from harness.compare.ranking.sweeps import Sweep, find_sweeps
from harness.compare.reading.settings import COLUMNS
from harness.compare.text.sentences import (
    SEQUENTIAL,
    counted,
    describe_interval,
    describe_rate,
    describe_ratio,
    describe_time,
    doubt_predictions,
    join_words,
    name_marks,
)
from harness.compare.verdict.contests import Contest, hold_main_contest, list_map_contests
from harness.compare.verdict.duels import THROUGHPUT, find_baseline_time, has_baseline_stopped, judge_speedup
from harness.compare.verdict.judge import LOST, TIED, UNDECIDED, WON
from harness.terminal.caveats import SPEEDUP
from harness.terminal.summary import written

SENTENCES = 3
NAMED = 2  # the most cells that a sentence lists by name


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
    if not any(contest.result.outcome for contest in contests):
        return []
    sentences = _describe_winners(contests)
    kind = contests[0].lines[0].cell.kind
    main = hold_main_contest(table, kind)
    best = main.standing[0] if main else table.on(kind)[0]
    if contests[0].key == THROUGHPUT:
        sentences.append(_describe_missed_target(table, kind))
    elif any(map(_rests_on_unsafe_predictions, contests)):
        sentences.append("Some of these leads may lie within the error of the predictions")
    elif "time_to_target" in best.speedups:
        design = table.design
        condition = _describe_condition(design, design.get_values(best.cell, design.condition_factors))
        result = _describe_result(table, best, TARGET)
        fastest = "The fastest run" if best.speedups["time_to_target"].value >= 1 else "The fastest parallel run"
        sentences.append(f"{fastest} is {design.name_method(best.cell)} {condition}, with {result}")
    return sentences


def _describe_missed_target(table: Table, kind: str) -> str:
    lines = table.on(kind)
    subject = f"Only {SEQUENTIAL}" if any(map(find_baseline_time, lines)) else "No setting"
    seeds = " with all seeds" if any(line.reached for line in lines) else ""
    return f"{subject} held the target{seeds}, so only throughput is compared"


def _describe_winners(contests: Sequence[Contest]) -> list[str]:
    """Return a sentence on the competitor that wins most often, and one on all other conditions."""
    sequential = _name_baseline(contests)
    wins = _group_wins(contests, sequential)
    winners = sorted(wins, key=lambda name: -len(wins[name]))
    machines = {line.cell.machine for contest in contests for line in contest.lines}
    opening = f"On {machines.pop()}" if len(machines) == 1 else f"In {contests[0].lines[0].cell.kind} runs"
    outcomes = {contest.result.outcome for contest in contests}
    everywhere = _describe_region(contests, contests)
    if outcomes == {TIED}:
        rival = f" with {sequential}" if all(map(_is_baseline_unbeaten, contests)) else ""
        return [f"{opening}, the fastest methods tie{rival} {everywhere}"]
    if outcomes == {UNDECIDED} and not any(contest.result.has_stopped_rival for contest in contests):
        return [f"{opening}, the winner is undecided {everywhere}"]
    if not winners:
        first = f"{opening}, no condition has a winner"
    else:
        first = f"{opening}, {_describe_wins(winners[0], wins[winners[0]], contests)}"
    others = winners[1:]
    if len(others) == 1:
        clauses = [_describe_wins(others[0], wins[others[0]], contests)]
    else:
        others.sort(key=lambda name: name != sequential)  # it must not vanish among the other methods
        clauses = [f"{name} wins {len(wins[name])}" for name in others[:NAMED]]
        if len(others) > NAMED:
            clauses.append(f"other methods win {sum(len(wins[name]) for name in others[NAMED:])}")
    if others[:1] == [sequential]:  # unlike the name of an algorithm, it begins a sentence with a capital
        clauses[0] = clauses[0][0].upper() + clauses[0][1:]
    rest = _count_open_contests(contests)
    if clauses and rest:
        link = ", and" if len(rest) == 1 else ";"
        return [first, f"{', '.join(clauses)}{link} {join_words(rest)}"]
    if clauses:
        return [first, join_words(clauses)]
    return [first, join_words(rest).capitalize()]


def _name_baseline(contests: Sequence[Contest]) -> str:
    """Return the name of the sequential baseline, with its machine if conditions on other machines share it."""
    machines = set()
    baseline_machines: set[str] = set()
    for contest in contests:
        for line in contest.lines:
            machines.add(line.cell.machine)
            baseline_machines.update(run.baseline.machine for run in line.cell.runs if run.baseline)
    if len(machines) > 1 and len(baseline_machines) == 1:
        return f"the sequential run of {baseline_machines.pop()}"
    return SEQUENTIAL


def _group_wins(contests: Sequence[Contest], sequential: str) -> dict[str, list[Contest]]:
    """Return the contests by their winners. If an algorithm wins once with several variants, its variants are one."""
    won = [contest for contest in contests if contest.result.outcome == WON]
    whole_algorithms = {contest.winner for contest in won if contest.tied and contest.result.first}
    wins: dict[str, list[Contest]] = {}
    for contest in won:
        first = contest.result.first
        name = contest.winner
        if first is None:
            name = sequential
        elif first.cell.option in whole_algorithms:
            name = first.cell.option
        wins.setdefault(name, []).append(contest)
    return wins


def _is_baseline_unbeaten(contest: Contest) -> bool:
    return contest.result.is_led_by_baseline or any(duel.rival is None for duel in contest.result.open_duels)


def _describe_wins(winner: str, won: Sequence[Contest], contests: Sequence[Contest]) -> str:
    """Return where a competitor wins and by how much, such as "gossip wins from 4 workers on, by 1.20x to 1.50x"."""
    sentence = f"{winner} wins {_describe_region(won, contests)}"
    leads = []
    for contest in won:
        duel = contest.result.closest_duel
        is_variant = contest.result.first and contest.winner != winner  # its lead may be over another variant
        if duel is None or duel.verdict is None or is_variant:
            return sentence
        leads.append(duel.verdict.lead)
    leads.sort(key=lambda lead: lead.value)
    margins = dict.fromkeys([describe_ratio(leads[0]), describe_ratio(leads[-1])])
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
    ties = 0
    noisy = 0
    stopped = 0
    empty = 0
    for contest in contests:
        result = contest.result
        if result.has_stopped_rival or (contest.races and not result.outcome):
            stopped += 1
        else:
            ties += result.outcome == TIED
            noisy += result.outcome == UNDECIDED
            empty += not result.outcome
    clauses = []
    if ties:
        clauses.append("1 condition is a tie" if ties == 1 else f"{ties} conditions are ties")
    if noisy:
        clauses.append("1 condition is undecided" if noisy == 1 else f"{noisy} conditions are undecided")
    if stopped:
        clauses.append(f"runs stopped too early to decide {counted(stopped, 'condition')}")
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
    tied = [line for line in contest.tied if contest.judge_against(line).outcome == TIED]
    undecided = [line for line in contest.tied if contest.judge_against(line).outcome != TIED]
    num_rivals = len(contest.finishers) - 1
    if tied and len(tied) == num_rivals:
        optimum = f"{opening}, {_list_cells(contest.finishers, sweep)} tie, and the best has {result}"
    else:
        verb = "leads" if undecided else "does best"
        optimum = f"{opening}, {sweep.find_series(best).subject} {verb}{_describe_place(best, sweep)}, with {result}"
        clauses = []
        if tied:
            clauses.append(f"{_list_cells(tied, sweep, named=best)} {'ties' if len(tied) == 1 else 'tie'} with that")
        if undecided:
            clauses.append(f"its lead over {_list_cells(undecided, sweep, named=best)} is undecided")
        if clauses:
            optimum += f", but {', and '.join(clauses)}"
    caveats = []
    if contest.races:
        stopped = _list_cells([race.line for race in contest.races], sweep)
        caveats.append(f"{re.sub('^the run', 'The run', stopped)} stopped too early to be ranked")
    if contest.key == THROUGHPUT:
        caveats.append(_describe_missed_target(table, best.cell.kind))
    against_baseline = _describe_baseline(table, best, contest.key)
    if against_baseline and len(caveats) < SENTENCES - 1:
        caveats.append(against_baseline)
    if len(caveats) == SENTENCES - 1:
        return [optimum, *caveats]
    return [optimum, _describe_lead(contest), *caveats]


def _describe_baseline(table: Table, best: Line, key: str) -> str:
    """Return how the best cell stands against sequential training; "" if it wins, or has no baseline."""
    rival = SEQUENTIAL if key == TARGET else f"{SEQUENTIAL} in throughput"
    if key == TARGET and has_baseline_stopped(best):
        return f"{SEQUENTIAL.capitalize()} stopped too early to be ranked"
    verdict = judge_speedup(best, key)
    if verdict is None or verdict.wins:
        return ""
    if verdict.outcome == TIED:
        return f"The best setting ties with {rival}"
    if verdict.outcome != LOST:
        return f"Whether the best setting beats {rival} is undecided"
    others = [judge_speedup(line, key) for line in table.on(best.cell.kind) if not line.failed_share]
    if any(other and other.wins for other in others):  # these have a slower baseline
        return f"The best setting loses to {rival}"
    return f"No setting beats {rival}"


def _describe_lead(contest: Contest) -> str:
    """Return by how much the leader beats the best other algorithm under its condition; "" if it does not."""
    for line in contest.finishers if "algorithm" in contest.design.method_factors else ():
        if line.cell.option != contest.finishers[0].cell.option:
            verdict = contest.judge_against(line)
            name = contest.design.name_method(line.cell)
            return f"That is {describe_ratio(verdict.lead)} as fast as {name}" if verdict.wins else ""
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
        result = f"a speedup of {about}{describe_ratio(speedup)}"
        if speedup.is_known:
            remarks = [describe_interval(speedup, line.cell.has_one_seed or speedup.size == 1)]
    elif key == TARGET:
        result = f"{describe_time(line)} to the target"
    elif table.unit:
        result = f"a predicted {describe_rate(line, table.unit)}"
    elif key == STEP or rate is None:
        result = f"{describe_time(line)} {'a step' if key == STEP else 'an epoch'}"
    else:
        second = "second" if line.cell.kind == "real" else "virtual second"
        result = f"{written(rate.value)} samples a {second}"
    remarks += name_marks(line, SPEEDUP)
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
