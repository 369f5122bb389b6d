"""The notes below a ranking: what its marks mean, and what to do about them."""

from collections.abc import Iterator

from harness.compare.grouping.machines import ANOTHER
from harness.compare.ranking.errors import BADLY_MEASURED, TOLERANCE, WHOLLY_MEASURED
from harness.compare.ranking.lines import TARGET, Line
from harness.compare.ranking.rows import Table
from harness.compare.reading.labels import find_shared_settings, format_label
from harness.compare.reading.targets import TEST_SUBSET
from harness.compare.text.partners import described
from harness.compare.text.sentences import (
    blank_details,
    counted,
    deciding_sentence,
    describe_doubts,
    describe_earlier_rule,
    rough_sentence,
)
from harness.compare.text.simulator import describe_other_machines, list_true_twins
from harness.compare.verdict.contests import KINDS, list_races

COMMANDS = 3  # the most commands per clock among the caveats; the notes below the tables list the others


def caveats(table: Table) -> Iterator[tuple[str, str]]:
    """Yield what the marks in the ranking mean, and what to do about them."""
    for kind in KINDS:
        yield from (("to decide", deciding_sentence(race)) for race in list_races(table, kind)[:COMMANDS])
    for label, key in (("scaled by", "measured/note"), ("warning", BADLY_MEASURED)):
        notes = (run.summary.get(key) for line in table.lines for run in line.cell.runs)
        yield from ((label, note) for note in dict.fromkeys(notes) if note)
    found = {
        "in all rows": ", ".join(find_shared_settings([format_label(row.name) for row in table.rows])),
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
        ANOTHER: describe_other_machines(table)
        if list_true_twins(table)
        else "",  # otherwise the line "simulator" says it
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


def _describe_measured_twins(table: Table) -> str:
    is_measured = any(row.last_cell.values(WHOLLY_MEASURED) for row in list_true_twins(table))
    return "such a twin is a measurement of its own step, and counts in no error" if is_measured else ""


def _common_values(table: Table) -> str:
    if not any(line.common_speedups for line in table.lines):
        return ""
    why = "the run or its baseline missed the target" if table.key == TARGET else "there is no target"
    rough = "; with ~, between evaluations that are far apart" * any(
        line.has_rough_common_value for line in table.lines
    )
    value = f"the best {table.target.metric} that run and baseline both reach"
    return f"a speedup with * is taken at {value}, since {why}{rough}"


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
    errors = [error for row in list_true_twins(table) for error in (row.error, *row.errors.values()) if error]
    if not (unsure := [error for error in errors if error.missing_runs]):
        return ""
    seeds = "--seed 0,1,2" if table.first_run.is_script else "-m seed=0,1,2"
    fix = f"run at least 3 seeds ({seeds})" if any(each.ratio.size < 3 for each in unsure) else "add seeds"
    return f"errors without a verdict may or may not be within {TOLERANCE:.0%}: {fix}"
