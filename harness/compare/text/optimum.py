"""The sentences on a swept number: where its optimum lies, and what that beats. `limits.py` explains the result."""

from collections.abc import Sequence
from functools import partial

from harness.compare.grouping.quantities import quantity, value
from harness.compare.ranking.lines import EPOCH, STEP, TARGET, Line
from harness.compare.ranking.rows import Table
from harness.compare.ranking.sweeps import Sweep, find_sweeps
from harness.compare.text.sentences import (
    SEQUENTIAL,
    counted,
    describe_interval,
    describe_rate,
    describe_ratio,
    describe_time,
    join_clauses,
    name_marks,
)
from harness.compare.text.standings import describe_beaten, describe_failures, describe_unranked_baseline
from harness.compare.verdict.contests import Contest, list_races
from harness.compare.verdict.duels import THROUGHPUT, is_baseline_unranked, judge_speedup
from harness.compare.verdict.judge import LOST, TIED
from harness.terminal.caveats import SPEEDUP
from harness.terminal.summary import written

NAMED = 2  # the most cells that a sentence lists by name


def find_main_sweep(table: Table, kind: str) -> Sweep | None:
    """Return the sweep over the numeric setting with the most values on one clock; None if it varies no number."""
    for sweep in find_sweeps(table):
        lengths = [len(series.lines) for series in sweep.series if series.kind == kind]  # their numbers of values
        # A sweeper such as Optuna changes several settings at once, so each series may have only a single value.
        is_varied = max(lengths, default=0) > 1 or (len(lengths) > 1 and sweep.is_scattered)
        if sweep.design is table.design and is_varied:  # a sweep with another design spans several tables
            return sweep
    return None


def describe_optimum(table: Table, contest: Contest, sweep: Sweep) -> list[str]:
    """Return four sentences, some perhaps empty: on the best cell and its ties, its lead, the baseline and failures."""
    best = contest.finishers[0]
    result = describe_result(table, best, contest.key)
    # Despite its name, `contest.tied` has all cells that the best one does not beat, the undecided ones too.
    tied = [line for line in contest.tied if contest.judge_against(line).outcome == TIED]
    undecided = [line for line in contest.tied if contest.judge_against(line).outcome != TIED]
    num_rivals = len(contest.finishers) - 1
    if tied and len(tied) == num_rivals:
        optimum = f"{_list_cells(contest.finishers, sweep)} tie, and the best has {result}"
    else:
        verb = "is fastest" if contest.key == EPOCH else "does best"  # a short epoch may teach the model little
        if undecided or contest.races:  # `races` are the cells that stopped too early to have lost
            verb = "leads"
        optimum = f"{sweep.find_series(best).subject} {verb}{_describe_place(best, sweep)}, with {result}"
        clauses = []
        if tied:
            tie = "ties" if len(tied) == 1 else "tie"
            clauses.append(f"{_list_cells(tied, sweep, already_named=best)} {tie} with that")
        if undecided:
            clauses.append(f"its lead over {_list_cells(undecided, sweep, already_named=best)} is undecided")
        if clauses:
            optimum += f", but {', and '.join(clauses)}"
    name_cells = partial(_list_cells, sweep=sweep)
    leader_name = "the fastest" if contest.key == EPOCH else "the best"
    lead = _describe_lead(contest) or describe_beaten(contest, name_cells, leader_name)
    baseline = _describe_baseline(table, best, contest.key)
    failures = join_clauses(describe_failures(contest, name_cells))
    if contest.races:  # the caller may drop the last sentences, and must keep that the leader may still lose
        return [optimum, failures, baseline, lead]
    return [optimum, lead, baseline, failures]


def _describe_baseline(table: Table, best: Line, key: str) -> str:
    """Return how the best cell stands against sequential training; "" if it wins, or has no baseline."""
    rival = SEQUENTIAL if key == TARGET else f"{SEQUENTIAL} in throughput"
    if key == TARGET and is_baseline_unranked(best):
        return f"{SEQUENTIAL.capitalize()} {describe_unranked_baseline(best)}, so it is not ranked"
    verdict = judge_speedup(best, key)
    if verdict is None or verdict.wins:
        return ""
    if verdict.outcome == TIED:
        return f"The best setting ties with {rival}"
    if verdict.outcome != LOST:
        return f"Whether the best setting beats {rival} is undecided"
    verdicts = [judge_speedup(line, key) for line in table.on(best.cell.kind) if not line.failed_share]
    # A slower setting may still beat its own baseline, if that is slower too. One that stopped early may yet win.
    does_another_win = any(other and other.wins for other in verdicts)
    if does_another_win or list_races(table, best.cell.kind):
        return f"The best setting loses to {rival}"
    return f"No setting beats {rival}"


def _describe_lead(contest: Contest) -> str:
    """Return by how much the leader beats the best other algorithm under its condition; "" if it does not."""
    if "algorithm" not in contest.design.method_factors:  # all cells have the same algorithm
        return ""
    for line in contest.finishers:
        if line.cell.option != contest.finishers[0].cell.option:  # `option` is the algorithm without its settings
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


def describe_result(table: Table, line: Line, key: str) -> str:
    """Return the result of the fastest cell, such as "a speedup of 1.8x (one run)". `key` decides its contest."""
    remarks = ["one run" if len(line.cell.runs) == 1 else counted(len(line.cell.runs), "run")]
    speedup = line.speedups.get("time_to_target")
    rate = quantity(line.cell, partial(value, key=THROUGHPUT))
    if key == TARGET and speedup and not _has_larger_speedup(table.on(line.cell.kind), speedup.value):
        about = "about " if line.has_rough_speedup else ""
        result = f"a speedup of {about}{describe_ratio(speedup)}"
        if speedup.is_known:
            remarks = [describe_interval(speedup, line.cell.has_one_seed or speedup.size == 1)]
    elif key == TARGET:
        result = f"{describe_time(line)} to the target"
    elif table.unit:  # the table is ranked by the samples or batches per second of predicted steps
        result = f"a predicted {describe_rate(line, table.unit)}"
    elif key == STEP or rate is None:
        result = f"{describe_time(line)} {'a step' if key == STEP else 'an epoch'}"
    else:
        second = "second" if line.cell.kind == "real" else "virtual second"
        result = f"{written(rate.value)} samples a {second}"
    remarks += name_marks(line, SPEEDUP)
    return f"{result} ({', '.join(remarks)})"


def _has_larger_speedup(lines: Sequence[Line], speedup: float) -> bool:
    """Return whether any cell has a larger speedup. A slower cell can, if its baseline has another seed or machine."""
    for line in lines:
        other = line.speedups.get("time_to_target")
        if other and other.value > speedup and not line.failed_share:
            return True
    return False


def _list_cells(lines: Sequence[Line], sweep: Sweep, already_named: Line | None = None) -> str:
    """Return the names of some cells, or their number if many. Names omit the series of the cell `already_named`."""
    if len(lines) > NAMED:
        return f"{len(lines)} settings"
    is_one_series = len({series.pair for series in sweep.series}) == 1  # `pair` is a series' name without its clock
    names = []
    for line in lines:
        series = sweep.find_series(line)
        if series.is_constant:
            names.append(series.subject)
        elif is_one_series or (already_named and series is sweep.find_series(already_named)):
            name = sweep.describe_value(sweep.get_value(line))
            names.append(name if "=" in name else f"the run with {name}")  # "period=16", but "the run with 4 workers"
        else:
            names.append(f"{series.subject} at {sweep.describe_value(sweep.get_value(line))}")
    return " and ".join(names)
