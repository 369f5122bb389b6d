"""The first lines of a comparison: its conclusion or its fastest run, and whether the simulator was right."""

from collections.abc import Iterator, Sequence

from harness.compare.ranking.baselines import Baseline
from harness.compare.ranking.lines import SCRIPT_STEP, STEP, TARGET, Line
from harness.compare.ranking.references import ID
from harness.compare.ranking.rows import Table
from harness.compare.reading.labels import format_label
from harness.compare.reading.run import REPETITION
from harness.compare.reading.versions import CHANGED_FILES, PROBLEM_DATA
from harness.compare.text.caveats import caveats
from harness.compare.text.conclusion import conclude, conclude_family
from harness.compare.text.limits import describe_limits
from harness.compare.text.partners import described
from harness.compare.text.sentences import (
    counted,
    describe_rate,
    describe_time,
    factor,
    join_words,
    lead_phrase,
)
from harness.compare.text.simulator import judge_simulator
from harness.compare.verdict.contests import KINDS, hold_main_contest
from harness.compare.verdict.decisions import Winner, find_faster_baseline, winner
from harness.compare.verdict.undecided import Undecided
from harness.target import LOSS

NAMED_FILES = 3  # the most changed files that a sentence names


def answer(table: Table) -> Iterator[tuple[str, str]]:
    """Yield the main conclusions of a comparison and then their caveats, as pairs of a label and a sentence."""
    first_lines = list(headlines(table))
    yield from first_lines
    for kind in KINDS:
        yield from (line for line in _name_fastest(table, kind) if line not in first_lines)
    yield from caveats(table)


def headlines(table: Table) -> Iterator[tuple[str, str]]:
    """Yield the result and the baseline of each clock, and the verdict on the simulator.

    The result is the conclusion of a sweep with its limits, and otherwise the fastest row.
    """
    # The line about the fastest row says whether the errors of predicted steps could undo its lead.
    is_predicted = table.key == STEP or any(line.cell.values("predicted/error_basis") for line in table.lines)
    for kind in KINDS:
        conclusion = conclude(table, kind)
        if conclusion:
            yield "conclusion", conclusion
            yield from (("limit", sentence) for sentence in describe_limits(table, kind))
        if is_predicted or not conclusion:
            yield from _name_fastest(table, kind)
        across_tables = conclude_family(table, kind)
        if across_tables:
            yield "all tables", across_tables
    yield from (("versions", sentence) for sentence in _describe_versions(table))
    for baseline in table.baselines:
        yield f"{baseline.cell.kind} baseline", _baseline(table, baseline)
    verdict = judge_simulator(table)
    if verdict:
        yield "simulator", verdict


def _describe_versions(table: Table) -> Iterator[str]:
    """Yield a sentence for each part of the user's code or data that has changed between the runs."""
    files_by_setting: dict[str, dict[str, None]] = {}
    for run in table.runs:
        for setting, files in run.manifest.get(CHANGED_FILES, {}).items():
            files_by_setting.setdefault(setting, {}).update(dict.fromkeys(files))
    for setting, changed in files_by_setting.items():
        names = list(changed)
        if len(names) > NAMED_FILES:
            names[NAMED_FILES:] = [counted(len(names) - NAMED_FILES, "other file")]
        what = "the time stamps of " if setting == PROBLEM_DATA else ""
        change = f"{what}{join_words(names)} changed between the runs"
        if table.first_run.roles.get(setting) == REPETITION:
            yield f"{change}, which are averaged as you asked"
        else:
            counting = f"{setting.partition('.')[2]} counts from the oldest"
            yield f"{change}, so {counting}; if that changed no result, compare with --role {setting}=repetition"


def _name_fastest(table: Table, kind: str) -> Iterator[tuple[str, str]]:
    """Yield the line about the fastest row of a clock, if the table has rows on it."""
    contest = hold_main_contest(table, kind)
    if contest is None:
        return
    races = contest.races
    won = find_faster_baseline(table, kind)
    if won and all(race.stopped_s >= won.first.reach.time_s for race in races):
        yield f"fastest {kind}", _describe_winning_baseline(won)
        if len(contest.lines) > 1:
            yield "next", _open_race(races) if races else _fastest(table, kind)
    else:
        step = " step" if table.key == SCRIPT_STEP and not table.unit else ""  # more workers may do more in a step
        yield f"fastest {kind}{step}", _open_race(races) if races else _fastest(table, kind)


def _fastest(table: Table, kind: str) -> str:
    lines = table.on(kind)
    first = lines[0]
    if first.failed_share == 1:
        last = first.missed_loss
        name = "a loss of" if table.target.metric == LOSS else table.target.metric
        closest = "" if last is None else f"; {described(first.cell)} came closest, with {name} {last:.3g}"
        return f"no run {'held' if any(line.lost for line in lines) else 'reached'} the target{closest}"
    result = f"at {describe_rate(first, table.unit)}" if table.unit else f"in {describe_time(first)}"
    sentence = f"{described(first.cell)}, {result}"
    if first.cell.is_disturbed:
        sentence += " (disturbed)"
    if first.lost:
        return f"{sentence}, but {len(first.lost)} of its {len(first.cell.runs)} runs did not hold the target"
    if first.reached:
        return f"{sentence}, but only {first.reached} reached the target"
    won = winner(table, kind)
    contest = hold_main_contest(table, kind)
    lead = ""
    if won:
        lead = lead_phrase(won)
    elif contest and len(contest.lines) > 1:
        failed = "missed or lost" if any(line.lost for line in contest.lines) else "missed"
        lead = f"all others {failed} the target in at least one run"
    elif len(lines) > 1:
        lead = "no other method ran under its condition"
    margins = "; ".join(filter(None, (lead, _speedup(first))))
    return f"{sentence}: {margins}" if margins else sentence


def _describe_winning_baseline(won: Winner) -> str:
    lead = f"{lead_phrase(won)}, which reached the target in {describe_time(won.second)}"
    if won.second.lost:
        lead = f"the next, {described(won.second.cell)}, did not hold the target"
    return f"the sequential baseline, in {describe_time(won.first)}: {lead}"


def _open_race(races: Sequence[Undecided]) -> str:
    leader = races[0].leader
    reached = f"{described(leader.cell)} reached the target in {describe_time(leader)}"
    reached += f" ({leader.reached})" if leader.reached else ""
    return f"undecided: {reached}, but {counted(len(races), 'row')} stopped earlier"


def _speedup(line: Line) -> str:
    speedup = line.speedups.get("time_to_target")
    about = "about " if line.has_rough_speedup else ""
    again = " in repeated timings" if any("speedup/timings" in run.summary for run in line.cell.runs) else ""
    doubt = " (doubtful)" if line.doubt else ""
    return f"{about}{factor(speedup.value)} as fast as its baseline{again}{doubt}" if speedup else ""


def _baseline(table: Table, baseline: Baseline) -> str:
    """Return which sequential setting the rows of a clock are compared with, and how it was chosen."""
    line = Line(baseline.cell, table.key)
    cell = baseline.cell
    sentence = format_label(f"{cell.algorithm} on {cell.hardware}")
    if table.key == TARGET:
        sentence += f", in {describe_time(line)}" if line.time else ", which missed the target"
        sentence += f" ({line.reached})" if line.reached else ""
        sentence += " (not held)" if line.lost else ""
    best = f"only the best of the {baseline.tried} sequential settings tried"
    untuned = f"{best if baseline.tried > 1 else 'the only sequential setting tried'}; baseline=tuned tunes it"
    sentence += f": {'tuned, and the best of the sequential settings tried' if baseline.is_tuned else untuned}"
    compared = [[run for run in each.cell.runs if ID in run.summary] for each in table.on(cell.kind)]
    others = sum(not all(map(baseline.is_that_of, runs)) for runs in compared)
    return sentence + (f"; another baseline is kept for {counted(others, 'row')}" if others > 0 else "")
