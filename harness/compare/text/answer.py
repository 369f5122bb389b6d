"""The first lines of a comparison: its conclusion or its fastest run, and whether the simulator was right."""

from collections import Counter
from collections.abc import Iterator, Sequence
from statistics import median

from harness.compare.grouping.machines import ANOTHER, name_true_twin
from harness.compare.ranking.baselines import Baseline
from harness.compare.ranking.errors import BADLY_MEASURED, TOLERANCE, WHOLLY_MEASURED, predicted
from harness.compare.ranking.lines import RANKED_BY, SCRIPT_STEP, STEP, TARGET, Line
from harness.compare.ranking.references import ID
from harness.compare.ranking.rows import Row, Table
from harness.compare.reading.labels import find_shared_settings
from harness.compare.reading.targets import TEST_SUBSET
from harness.compare.text.conclusion import conclude
from harness.compare.text.partners import described
from harness.compare.text.sentences import (
    blank_details,
    counted,
    deciding_sentence,
    describe_doubts,
    describe_earlier_rule,
    describe_rate,
    describe_time,
    factor,
    lead_phrase,
    rough_sentence,
)
from harness.compare.verdict.decisions import Winner, choices, find_faster_baseline, winner
from harness.compare.verdict.undecided import Undecided, undecided
from harness.records.accuracy import signed
from harness.target import LOSS

KINDS = ("real", "simulated")
COMMANDS = 3  # the most commands per clock among the caveats; the notes below the tables list the others


def answer(table: Table) -> Iterator[tuple[str, str]]:
    """Yield the main conclusions of a comparison and then their caveats, as pairs of a label and a sentence."""
    found = [*headlines(table)]
    yield from found
    yield from (each for kind in KINDS for each in _name_fastest(table, kind) if each not in found)
    yield from caveats(table)


def headlines(table: Table) -> Iterator[tuple[str, str]]:
    """Yield the result and the baseline of each clock, and the verdict on the simulator.

    The result is the conclusion of a sweep over a number, and otherwise the fastest row.
    """
    # The line about the fastest row says whether the errors of predicted steps could undo its lead.
    is_predicted = table.key == STEP or any(line.cell.values("predicted/error_basis") for line in table.lines)
    for kind in KINDS:
        if conclusion := conclude(table, kind):
            yield "conclusion", conclusion
        if is_predicted or not conclusion:
            yield from _name_fastest(table, kind)
    yield from ((f"{each.cell.kind} baseline", _baseline(table, each)) for each in table.baselines)
    if verdict := "; ".join(filter(None, (_accuracy(table), _choice(table)))):
        yield "simulator", verdict


def caveats(table: Table) -> Iterator[tuple[str, str]]:
    """Yield what the marks in the ranking mean, and what to do about them."""
    for kind in KINDS if table.key else ():
        yield from (("to decide", deciding_sentence(race)) for race in undecided(table.on(kind))[:COMMANDS])
    for label, key in (("scaled by", "measured/note"), ("warning", BADLY_MEASURED)):
        notes = (run.summary.get(key) for line in table.lines for run in line.cell.runs)
        yield from ((label, note) for note in dict.fromkeys(notes) if note)
    found = {
        "in all rows": ", ".join(find_shared_settings([row.name for row in table.rows])),
        "timed as": table.first_run.summary.get("timed_as/note", ""),
        "not held": _describe_lost_targets(table),
        "test samples": _describe_test_subset(table),
        "one worker": _describe_measured_twins(table),
        "common value": _common_values(table),
        "rough": rough_sentence(table),
        "earlier rule": describe_earlier_rule(table),
        "timed again": _describe_aligned_times(table),
        "other seeds": _describe_other_seeds(table),
        "doubt": describe_doubts(table),
        ANOTHER: _other_machines(table) if _true_twins(table) else "",  # otherwise the line "simulator" says it
        "disturbed": _disturbed(table),
        "short baselines": _short_baselines(table),
        "too few runs": _too_few_runs(table),
    }
    yield from ((label, sentence) for label, sentence in found.items() if sentence)


def list_warnings(table: Table) -> Iterator[tuple[str, str]]:
    """Yield the warnings that runs have recorded. Those that differ only in numbers and commands count as one."""
    found: dict[str, list[tuple[Line, str]]] = {}
    for line in table.lines:
        for text in map(str, line.cell.values("run/warning")[:1]):
            found.setdefault(blank_details(text), []).append((line, text))
    for (line, text), *others in found.values():
        more = f" and {counted(len(others), 'other row')}" if others else ""
        yield "warning", f"{described(line.cell)}{more}: {text}"


def _name_fastest(table: Table, kind: str) -> Iterator[tuple[str, str]]:
    """Yield the line about the fastest row of a clock, if the table has rows on it."""
    if not table.key or not (lines := table.on(kind)):
        return
    races = undecided(lines)
    won = find_faster_baseline(table, kind)
    if won and all(race.stopped_s >= won.first.reach.time_s for race in races):
        yield f"fastest {kind}", _describe_winning_baseline(won)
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
    failed = "missed or lost" if any(line.lost for line in lines) else "missed"
    lead = lead_phrase(won) if won else f"all others {failed} the target in at least one run" if len(lines) > 1 else ""
    margins = "; ".join(filter(None, (lead, _speedup(first))))
    return f"{sentence}: {margins}" if margins else sentence


def _describe_winning_baseline(won: Winner) -> str:
    lead = f"{lead_phrase(won)}, which reached the target in {describe_time(won.second)}"
    if won.second.lost:
        lead = f"the next, {described(won.second.cell)}, did not hold the target"
    return f"the sequential baseline, in {describe_time(won.first)}: {lead}"


def _describe_lost_targets(table: Table) -> str:
    count = sum(len(line.lost) for line in table.lines)
    fix = "a smaller learning rate may hold it"
    return f"{counted(count, 'run')} reached the target and fell back, which ranks as a miss: {fix}" if count else ""


def _describe_aligned_times(table: Table) -> str:
    """Return how far the times of rows and baselines are from their records; "" if that is below a percent."""
    cells = [line.cell for line in table.lines] + [baseline.cell for baseline in table.baselines]
    change = max(abs(run.time_scale - 1) for cell in cells for run in cell.runs)
    if change < 0.01:
        return ""
    return f"real times include the repeated timings, and differ from the runs' first ones by up to {change:.0%}"


def _describe_other_seeds(table: Table) -> str:
    """Return how many rows have speedups for other seeds than the baseline's time has; "" if none."""
    count = 0
    for baseline in table.baselines:
        seeds = {run.seed for run in baseline.cell.runs if table.key in run.summary}
        for line in table.on(baseline.cell.kind):
            compared = [run for run in line.cell.runs if baseline.is_that_of(run) and TARGET in run.summary]
            count += "time_to_target" in line.speedups and bool(compared) and {run.seed for run in compared} != seeds
    if not count:
        return ""
    return (
        f"speedups are taken seed by seed, so the baseline's time does not divide to those of {counted(count, 'row')}"
    )


def _describe_test_subset(table: Table) -> str:
    sizes = [size for line in table.lines for size in line.cell.values(TEST_SUBSET)]
    if not sizes:
        return ""
    subset = f"runs with a target on the training set evaluate at most {min(sizes):,} test samples"
    return f"{subset}; if there are more, run with target.metric={table.target.metric} for exact times"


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
    sentence = f"{cell.algorithm} on {cell.hardware}"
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


def _accuracy(table: Table) -> str:
    """Return the verdict on the simulator's error in the ranked time, or else in the time per epoch."""
    rows = _true_twins(table)
    if not rows and (others := _other_machines(table)):
        return f"not checked: {others}"
    errors = [row.error for row in rows if row.error]
    quantity = RANKED_BY[table.key]
    if not errors:
        errors = [row.errors["time_per_epoch"] for row in rows if "time_per_epoch" in row.errors]
        quantity = "time per epoch"
    if not errors:
        if not any(row.simulated for row in table.rows):
            return ""
        if any(row.simulated and not predicted(row.simulated.cell).runs for row in rows):
            return "not checked: the twins are measurements, or rest on a bad one"
        return "not checked: no simulated run has an undisturbed real twin to compare times with"
    verdicts = Counter("undecided" if error.missing_runs else error.verdict for error in errors)
    values = sorted((error.signed for error in errors), key=abs)
    spreads = [error.spread for error in errors if error.spread]
    noise = f", where real runs vary by {signed(median(spreads)).removeprefix('+')}" if spreads else ""
    if len(values) == 1:
        return f"{quantity} predicted with an error of {signed(values[0])}{noise} ({next(iter(verdicts))})"
    counts = ", ".join(_count_verdict(verdict, count) for verdict, count in sorted(verdicts.items(), reverse=True))
    typical = signed(median(map(abs, values))).removeprefix("+")
    return f"{quantity} predicted with a median error of {typical}, {signed(values[-1])} at worst{noise} ({counts})"


def _count_verdict(verdict: str, count: int) -> str:
    return f"{count} {verdict.replace('agrees', 'agree') if count > 1 else verdict}"


def _describe_measured_twins(table: Table) -> str:
    is_measured = any(row.last_cell.values(WHOLLY_MEASURED) for row in _true_twins(table))
    return "such a twin is a measurement of its own step, and counts in no error" if is_measured else ""


def _true_twins(table: Table) -> list[Row]:
    return [row for row in table.rows if row.real and row.simulated and not row.is_another_machine]


def _other_machines(table: Table) -> str:
    """Return which simulated machines are not those of their real partners, and which machine is; "" if all are."""
    pairs = [row.twins.cells for row in table.rows if row.is_another_machine]
    if not pairs:
        return ""
    names = list(dict.fromkeys(simulated.runs[0].manifest["tags"][1] for _, simulated in pairs))
    models = f"is a model of {ANOTHER}" if len(names) == 1 else "are models of other machines"
    return f"{' and '.join(names)} {models}; {name_true_twin(pairs[0][0].runs[0])}"


def _common_values(table: Table) -> str:
    if not any(line.common_speedups for line in table.lines):
        return ""
    why = "the run or its baseline missed the target" if table.key == TARGET else "there is no target"
    rough = "; with ~, between evaluations that are far apart" * any(
        line.has_rough_common_value for line in table.lines
    )
    value = f"the best {table.target.metric} that run and baseline both reach"
    return f"a speedup with * is taken at {value}, since {why}{rough}"


def _choice(table: Table) -> str:
    found = choices(table)
    if len(found) == 1:
        chosen = found[0].chosen
        best = found[0].best
        return "it picks the real winner" if chosen is best else f"it picks {chosen.name}, but {best.name} won"
    right = sum(choice.chosen is choice.best for choice in found)
    return f"it picks the real winner in {right} of {len(found)} configurations" if found else ""


def _disturbed(table: Table) -> str:
    runs = [run for line in table.lines for run in line.cell.runs]
    parts = []
    if count := sum(run.is_disturbed for run in runs):
        effect = "such times are too long and do not count in the simulator's error"
        parts.append(f"{counted(count, 'real run')} shared cores with other programs; {effect}: repeat on idle cores")
    if count := sum(run.has_disturbed_baseline for run in runs):
        fix = "" if runs[0].is_script else ": use baseline=fresh"
        parts.append(f"a disturbed baseline (!) inflates the speedup of {counted(count, 'run')}{fix}")
    return "; ".join(parts)


def _short_baselines(table: Table) -> str:
    count = sum("speedup/baseline_limit" in run.summary for line in table.lines for run in line.cell.runs)
    lacks = "no full baseline, and so no speedup to the target: see speedup/baseline_limit in summary.json"
    return f"{counted(count, 'run')} with {lacks}" if count else ""


def _too_few_runs(table: Table) -> str:
    errors = [error for row in _true_twins(table) for error in (row.error, *row.errors.values()) if error]
    if not (unsure := [error for error in errors if error.missing_runs]):
        return ""
    seeds = "--seed 0,1,2" if table.first_run.is_script else "-m seed=0,1,2"
    fix = f"run at least 3 seeds ({seeds})" if any(each.ratio.size < 3 for each in unsure) else "add seeds"
    return f"errors without a verdict may or may not be within {TOLERANCE:.0%}: {fix}"
