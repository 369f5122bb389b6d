"""The sentences with which a table for a paper stands alone: its baseline, and the caveats that the terminal prints.

They are written for a reader who has only the table, so they name no command and no key of a file.
"""

import re
from collections.abc import Iterator

from harness.compare.grouping.cells import Cell
from harness.compare.ranking.best_baseline import FROM_RECIPE, TUNED
from harness.compare.ranking.errors import SPEEDUP_NAMES, WHOLLY_MEASURED
from harness.compare.ranking.lines import EPOCH, TARGET, RankedLine
from harness.compare.ranking.rows import RankingTable
from harness.compare.reading.labels import format_label, format_value, labelled, list_common_settings
from harness.compare.reading.run import ComparedRun
from harness.compare.reading.targets import TEST_SUBSET
from harness.compare.text.partners import name_algorithm, name_hardware, workers
from harness.compare.text.run_caveats import identify_caveat
from harness.compare.text.sentences import counted, describe_time, doubt_predictions
from harness.compare.text.simulator import list_speedup_errors, list_true_twins
from harness.compare.verdict.contests import Contest
from harness.compare.verdict.duels import is_slowdown
from harness.compare.verdict.judge import LOST, NOISE, TIED, UNDECIDED
from harness.records.accuracy import signed
from harness.records.time_scale import ID, TIMINGS

STATED = ("learning_rate", "batch_size")  # the baseline's settings that a reader needs even if they are defaults


def describe_baseline(table: RankingTable, kind: str) -> str:
    """Return what the speedups of a clock are measured against, and whether it is tuned; "" if they have none."""
    sentences = []
    for baseline in table.baselines:
        if baseline.cell.kind != kind:
            continue
        tuning = "It is not tuned, so the speedups may be too large"
        if baseline.is_tuned:
            tuning = "Its learning rate and batch size are tuned"
        elif baseline.is_from_recipe:
            tuning = "Its learning rate and batch size are those that the problem's recipe has measured as the best"
        elif baseline.has_suited_rate:
            tuning = "Its learning rate was chosen for this problem, and its batch size was not searched"
        elif baseline.tried > 1:
            tuning = f"It is the best of {baseline.tried} settings but not tuned, so the speedups may be too large"
        result = _describe_result(RankedLine(baseline.cell, table.key))
        subject = f"On {name_hardware(baseline.cell)}, speedups" if baseline.machine else "Speedups"
        name = _name_baseline(baseline.cell)
        sentences.append(f"{subject} are against the sequential baseline, {name}{result}. {tuning}.")
    return " ".join(sentences)


def list_table_notes(table: RankingTable, kind: str) -> Iterator[str]:
    """Yield the caveats that hold for all rows of a clock."""
    runs: list[ComparedRun] = []
    for line in table.on(kind):
        runs += line.cell.runs
    if table.key == TARGET and not any(line.reach.reached for line in table.on(kind)):
        yield "No method held the target with all its seeds, so none wins."
    for note in _collect_values(runs, "timed_as/note"):
        yield f"{note[:1].upper()}{note[1:]}."
    for note in _collect_values(runs, "measured/note"):
        yield f"The simulation is scaled by {re.sub(': check [^;]*', '', note)}."  # without the advice to the user
    if _collect_values(runs, TEST_SUBSET):
        yield f"The runs evaluated at most {min(_collect_values(runs, TEST_SUBSET)):,} test samples."
    if any(TIMINGS in run.summary for run in runs):
        yield "The times of short runs are medians of repeated timings."
    if kind == "simulated":
        yield _describe_simulation(table)
    errors = _collect_values(runs, "predicted/step_error_frac")
    if errors:
        yield f"The times of steps are predicted, with a median error of up to {max(errors):.0%} in similar runs."
    if any("predicted/error_basis" in run.summary and "predicted/step_error_frac" not in run.summary for run in runs):
        yield "The error of predicted steps is unknown" + (" for some rows." if errors else ".")


def list_row_notes(table: RankingTable, contest: Contest, line: RankedLine, outcome: str) -> list[str]:
    """Return the caveats of a row. Rows with the same caveat get the same sentence, so that they share a note.

    Args:
        outcome: how the row stands in its contest; "" if that is not shown.
    """
    notes = [*_describe_standing(contest, line, outcome), *_describe_runs(line), *_describe_speedup(table, line)]
    distinct_caveats = {identify_caveat(caveat): caveat for caveat in line.caveats}
    for caveat in distinct_caveats.values():
        notes.append(caveat.traits.footnote or f"{caveat.traits.label.capitalize()}: {caveat.sentence}.")
    return list(dict.fromkeys(notes))


def _collect_values(runs: list[ComparedRun], key: str) -> list:
    """Return the different values that some runs have for a key of `summary.json`."""
    return list(dict.fromkeys(run.summary[key] for run in runs if run.summary.get(key)))


def _name_baseline(cell: Cell) -> str:
    settings = list_common_settings([name_algorithm(cell)])  # given one label, this lists all of its settings
    recorded = cell.first_run.config.get("algorithm", {})
    for name in STATED:
        if name in recorded and not any(setting.startswith(f"{name}=") for setting in settings):
            settings.append(f"{name}={format_value(name, recorded[name])}")
    return f"{labelled(cell.option, *settings).replace(',', ', ')} on {name_hardware(cell)}"


def _describe_result(line: RankedLine) -> str:
    """Return a clause with a baseline's time, which begins with a comma; "" if it has none, and missed no target."""
    if line.time is None:
        failure = "did not hold" if line.lost else "missed"
        has_folder = bool(line.cell.first_run.config)  # a baseline whose folder is gone has an empty config
        return f", which {failure} the target" if line.key == TARGET and has_folder else ""
    seeds = {run.repetition for run in line.cell.runs if line.key in run.summary}
    basis = line.reached or counted(len(seeds), "seed")
    work = "an epoch" if line.key == EPOCH else "to the target"
    return f", which took {describe_time(line)} {work} ({basis})"


def _describe_simulation(table: RankingTable) -> str:
    errors = [row.error.signed for row in list_true_twins(table) if row.error]
    if not errors:
        return "No real run in this comparison checks the simulated times."
    worst = signed(max(errors, key=abs))
    sentence = f"Against real runs of {counted(len(errors), 'row')}, the largest error of a simulated time is {worst}"
    speedup_errors = [error.signed for error in list_speedup_errors(table)]
    if speedup_errors:
        sentence += f", and that of a {SPEEDUP_NAMES[table.checked_speedup]} is {signed(max(speedup_errors, key=abs))}"
    return f"{sentence}."


def _describe_standing(contest: Contest, line: RankedLine, outcome: str) -> Iterator[str]:
    """Yield what a row's place in its contest does not show."""
    result = contest.result
    contenders = [other for other in contest.lines if result.rate(other) in (TIED, UNDECIDED)]
    has_rivals = len(contenders) > 1  # otherwise a tied or undecided row has only the baseline as its rival
    if outcome == TIED and has_rivals and not result.is_led_by_baseline:
        yield f"A tie: the methods in bold under this condition are within {NOISE - 1:.0%} of the fastest."
    elif outcome == TIED:
        yield f"A tie: the method is within {NOISE - 1:.0%} of the sequential baseline."
    if contest.has_stopped(line):
        yield "The runs stopped too early to tell whether the method beats the fastest one."
    elif outcome == UNDECIDED and (result.is_led_by_baseline or not has_rivals):
        yield "The runs do not tell whether this method or the sequential baseline is faster."
    has_lost_to_baseline = outcome == LOST and result.is_led_by_baseline
    if is_slowdown(line) or (has_lost_to_baseline and line.speedups and line.reach.reached):
        yield "The sequential baseline is faster."
    if line is not contest.leader or not contest.winner:
        return
    if contest.runner_up and contest.verdict and doubt_predictions(line, contest.runner_up, contest.verdict.lead.value):
        yield "The lead may lie within the error of the predicted steps."


def _describe_runs(line: RankedLine) -> Iterator[str]:
    """Yield what happened to the runs of a row, and why its time may be wrong."""
    runs = line.cell.runs
    diverged = [run for run in runs if run.status == "diverged"]
    blown = [run for run in runs if run.has_blown_up and run.status != "diverged"]
    lost = [run for run in line.lost if not run.has_blown_up]
    missed = []
    if line.key == TARGET:
        missed = [run for run in runs if not (TARGET in run.summary or run.has_lost_target or run.has_blown_up)]
    fates = {
        "diverged": diverged,
        "blew up, to a loss far above the initial one": blown,
        "reached the target and fell back, which counts as a miss": lost,
        "missed the target within the budget": missed,
    }
    for fate, affected in fates.items():
        if affected:
            yield f"{_count_runs(len(affected), len(runs))} {fate}."
    if len({run.repetition for run in runs}) < len(runs):
        yield f"The row has {len(runs)} runs, some of which repeat a seed."
    if line.is_rough or line.has_rough_speedup or line.has_rough_common_value:
        yield "A number with ≈ is interpolated between evaluations that are far apart."
    if line.has_earlier_rule:
        yield "The time is the one that an earlier version recorded, by another rule for reaching the target."
    elif line.has_ended_too_soon:
        yield "The curve is noisy and a run ended soon after the target, so a longer run may move the time."
    if line.cell.values(WHOLLY_MEASURED):
        yield "The time is a measurement of the worker's own step, and no prediction."


def _count_runs(count: int, total: int) -> str:
    if count < total:
        return f"{count} of {total} runs"
    return "The run" if total == 1 else "All runs"


def _describe_speedup(table: RankingTable, line: RankedLine) -> Iterator[str]:
    """Yield against what a row's speedups are taken, unless the caption says it, and why they may be wrong."""
    if not line.speedups and not line.common_speedups:
        return
    yield from _describe_other_baselines(table, line)
    if line.common_speedups:
        reason = "the run or its baseline missed the target" if line.key == TARGET else "there is no target"
        value = f"{table.target.metric} = {line.common_value:.3g}"
        yield f"The speedup is taken at {value}, the best value that run and baseline both reach, since {reason}."
    if line.has_baseline_ended_too_soon:
        yield "The baseline ended too soon after the target to settle its time, so a longer one may move the speedup."


def _describe_other_baselines(table: RankingTable, line: RankedLine) -> Iterator[str]:
    """Yield a note for each run with another baseline than the table's, and one if that baseline had other seeds."""
    seeds = set()  # those with a speedup to the target against the table's baseline
    for run in line.cell.runs:
        if any(baseline.is_that_of(run) for baseline in table.baselines):
            if "speedup/time_to_target" in run.summary:
                seeds.add(run.seed)
        elif ID in run.summary:
            name = format_label(run.summary.get("speedup/baseline_name", "another run"))
            if run.baseline:
                name = f"{_name_baseline(Cell([run.baseline]))} with {workers(Cell([run.baseline]))}"
            tuning = "tuned" if run.summary.get(TUNED) else "not tuned"
            if run.summary.get(FROM_RECIPE):
                tuning = "from the problem's recipe"
            yield f"The row has speedups against {name}, which is {tuning}."
    for baseline in table.baselines:
        baseline_seeds = {run.seed for run in baseline.cell.runs if TARGET in run.summary}
        if baseline.serves(line.cell.first_run) and seeds and seeds != baseline_seeds:
            yield "Speedups are taken seed by seed, and the baseline's time in the caption is that of other seeds."
