"""Finds all doubts about a comparison, in the order of `doubts.py`, and the notes that its ranking needs."""

from collections.abc import Iterator, Sequence

from harness.compare.grouping.machines import ANOTHER
from harness.compare.ranking.errors import TOLERANCE, WHOLLY_MEASURED
from harness.compare.ranking.lines import TARGET
from harness.compare.ranking.rows import RankingTable
from harness.compare.ranking.unnamed import RATE
from harness.compare.reading.labels import find_shared_settings
from harness.compare.reading.options import spell_label
from harness.compare.reading.run import REPETITION
from harness.compare.reading.targets import TEST_SUBSET
from harness.compare.reading.versions import CHANGED_FILES, PROBLEM_DATA
from harness.compare.text.deciding import list_open_questions
from harness.compare.text.doubts import MINOR, MISSED_TARGET, UNFAIR_RATE, Doubt
from harness.compare.text.placements import describe_placements
from harness.compare.text.run_caveats import describe_run_caveats
from harness.compare.text.sentences import counted, join_words, rough_sentence
from harness.compare.text.simulator import advise_on_other_machines, list_true_twins, needs_calibration
from harness.compare.text.tuning import COMMAND, TUNE_RATES, find_tune_command, widen_tune_command
from harness.compare.verdict.repeating import list_target_overrides, repeat_sweep
from harness.records.time_scale import TIMINGS
from harness.target import EARLIER_RULE
from harness.terminal.calls import is_python_caller
from harness.terminal.commands import typed
from harness.terminal.speedup import has_users_rate

NAMED_FILES = 3  # the most changed files that a sentence names


def caveats(table: RankingTable) -> Iterator[tuple[str, str]]:
    """Yield all doubts about a table and all notes on its ranking, as pairs of a label and a sentence."""
    for doubt in list_doubts([table]):
        yield doubt.label, doubt.text
    yield from list_notes(table)
    details = {
        "common value": _describe_common_values(table),
        "one worker": _describe_measured_twins(table),
        "timed again": _describe_repeated_times(table),
        "other seeds": _describe_other_seeds(table),
        "too few runs": _describe_missing_runs(table),
    }
    yield from ((label, sentence) for label, sentence in details.items() if sentence)


def list_doubts(ranked: Sequence[RankingTable]) -> list[Doubt]:
    """Return the doubts about some tables. The one that can move the answer furthest comes first."""
    doubts = [*list_open_questions(ranked), *describe_run_caveats([line for table in ranked for line in table.lines])]
    for table in ranked:
        doubts += _doubt_ranking(table)
    if not any(doubt.fix == TUNE_RATES for doubt in doubts):
        doubts += _doubt_users_rate(ranked)
    doubts = sorted(dict.fromkeys(doubts), key=lambda doubt: doubt.rank)
    if not any(RATE in doubt.fix for doubt in doubts):
        return doubts
    command = find_tune_command([run for table in ranked for run in table.runs])
    return _advise_tuning(doubts, command) if command else doubts


def _doubt_users_rate(ranked: Sequence[RankingTable]) -> Iterator[Doubt]:
    """Yield a doubt with the command of a tuning, if the user has given the learning rate of runs that it can tune."""
    runs = [run for table in ranked if table.key == TARGET for run in table.runs]
    if any(has_users_rate(run.summary) and COMMAND in run.summary for run in runs):
        command = find_tune_command([run for table in ranked for run in table.runs])
        if not command and len(runs) == 1:
            command = widen_tune_command(runs[0].summary[COMMAND], runs[0], runs)
        tuning = "twinclock.tune" if is_python_caller() else f"`{typed('tune')}`"
        fix = TUNE_RATES if command else f"compare the rows with {tuning}"
        yield Doubt(UNFAIR_RATE, "learning rate", "another learning rate may change the speedups", fix, command)


def _advise_tuning(doubts: Sequence[Doubt], command: str) -> list[Doubt]:
    """Return the doubts with one tuning in place of all advice on the rate, which would change it for every row."""
    advised: list[Doubt] = []
    for doubt in doubts:
        if RATE not in doubt.fix:
            advised.append(doubt)
        elif any(earlier.command == command for earlier in advised):
            advised.append(doubt._replace(fix=""))
        else:
            advised.append(doubt._replace(fix="tune the rates", command=command))
    return advised


def list_notes(table: RankingTable) -> Iterator[tuple[str, str]]:
    """Yield the notes without which the ranking cannot be read, as pairs of a label and a sentence."""
    for note in dict.fromkeys(run.summary.get("measured/note") for run in table.runs):
        if note:
            yield "scaled by", note
    names = [spell_label(row.name, row.first_cell.first_run) for row in table.rows]
    sentences = {
        "in all rows": ", ".join(find_shared_settings(names)),
        "timed as": table.first_run.summary.get("timed_as/note", ""),
    }
    yield from ((label, sentence) for label, sentence in sentences.items() if sentence)


def _doubt_ranking(table: RankingTable) -> Iterator[Doubt]:
    """Yield the doubts that concern a table's runs together."""
    num_lost = sum(len(line.lost) for line in table.lines)
    if num_lost:
        lost = f"{counted(num_lost, 'run')} reached the target and fell back, which ranks as a miss"
        yield Doubt(MISSED_TARGET, "not held", lost, "try a smaller algorithm.learning_rate")
    if needs_calibration(table):
        fix = "calibrate that machine while it is idle, and start a new sweep"
        yield Doubt(MINOR, "calibration", "the twins are far off", fix, typed("calibrate"))
    sentences = {
        ANOTHER: advise_on_other_machines(table),
        "test samples": _describe_test_subset(table),
        "rough": rough_sentence(table),
        "ended early": _describe_early_ends(table),
        "earlier rule": _describe_earlier_rule(table),
    }
    for label, text in [*_describe_versions(table), *describe_placements(table), *sentences.items()]:
        sentence, _, fix = text.partition(": ")
        if sentence and label == "rough" and (command := _repeat_with_target(table)):
            yield Doubt(MINOR, label, sentence, "repeat the sweep with this target", command)
        elif sentence:
            yield Doubt(MINOR, label, sentence, fix)


def _repeat_with_target(table: RankingTable) -> str:
    """Return the command that repeats a sweep with its table's target; "" if the sweep has had that target."""
    overrides = list_target_overrides(table.first_run) if table.first_run.has_new_target else []
    is_only_table = len(table.rows) == len(table.all_rows)  # other tables have other targets
    return repeat_sweep(table.runs, overrides) if overrides and is_only_table else ""


def _describe_versions(table: RankingTable) -> Iterator[tuple[str, str]]:
    """Yield a sentence for each part of the user's code or data that has changed between the runs."""
    files_by_setting: dict[str, dict[str, None]] = {}
    for run in table.runs:
        for setting, files in run.manifest.get(CHANGED_FILES, {}).items():
            files_by_setting.setdefault(setting, {}).update(dict.fromkeys(files))
    for setting, changed in files_by_setting.items():
        names = list(changed)
        if len(names) > NAMED_FILES:
            names[NAMED_FILES:] = [counted(len(names) - NAMED_FILES, "other file")]
        change = f"{join_words(names)} changed between the runs"
        if setting == PROBLEM_DATA:
            change = f"the content or the time stamps of {change}"
        if table.first_run.roles.get(setting) == REPETITION:  # the user has passed the --role that is suggested below
            yield "versions", f"{change}, which are averaged as you asked"
        else:
            counting = f"{setting.partition('.')[2]} counts from the oldest"
            fix = f"if that changed no result, compare with --role {setting}=repetition"
            yield "versions", f"{change}, so {counting}; {fix}"


def _describe_early_ends(table: RankingTable) -> str:
    """Return what the mark "ended early" means; "" if the table has none."""
    num_rows = sum(line.has_ended_too_soon for line in table.lines)
    has_baseline = any(line.has_baseline_ended_too_soon for line in table.lines)
    if num_rows and has_baseline:
        runs = f"runs of {counted(num_rows, 'row')} and of the baseline"
    elif num_rows or has_baseline:
        runs = f"a run of {counted(num_rows, 'row') if num_rows else 'the baseline'}"
    else:
        return ""
    numbers = "times and speedups" if num_rows else "speedups"
    return f"{runs} ended just after the target, so a larger budget may change these {numbers}"


def _describe_earlier_rule(table: RankingTable) -> str:
    runs = [*table.runs, *(run.baseline for run in table.runs if run.baseline)]
    count = len({run.id for run in runs if run.summary.get(EARLIER_RULE)})
    if not count or table.key != TARGET:
        return ""
    return f"the time of {counted(count, 'run')} is the one that an earlier release recorded, by its own rule"


def _describe_repeated_times(table: RankingTable) -> str:
    if not any(line.cell.values(TIMINGS) for line in table.lines):
        return ""
    return "the time of a short real run is the median of its repeated timings, while its summary has the first one"


def _describe_other_seeds(table: RankingTable) -> str:
    """Return a note on the rows whose speedups rest on other seeds than the baseline's time does; "" if none do."""
    count = 0
    for baseline in table.baselines:
        baseline_seeds = {run.seed for run in baseline.cell.runs if table.key in run.summary}
        for line in table.on(baseline.cell.kind):
            seeds = {run.seed for run in line.cell.runs if baseline.is_that_of(run) and TARGET in run.summary}
            if "time_to_target" in line.speedups and seeds and seeds != baseline_seeds:
                count += 1
    if not count:
        return ""
    rows = counted(count, "row")
    return f"speedups are taken seed by seed, so the baseline's time does not divide to those of {rows}"


def _describe_test_subset(table: RankingTable) -> str:
    sizes: list[float] = []
    for line in table.lines:
        sizes.extend(line.cell.values(TEST_SUBSET))
    if not sizes:
        return ""
    subset = f"runs with a target on the training set evaluate at most {min(sizes):,} test samples"
    return f"{subset}; if there are more, run with target.metric={table.target.metric} for exact times"


def _describe_measured_twins(table: RankingTable) -> str:
    for row in list_true_twins(table):
        if row.last_cell.values(WHOLLY_MEASURED):  # a twin with one worker has timed all that it simulates
            return "such a twin is a measurement of its own step, and counts in no error"
    return ""


def _describe_common_values(table: RankingTable) -> str:
    """Return why some speedups are not taken at the target; "" if all are."""
    if not any(line.common_speedups for line in table.lines):
        return ""
    value = f"the best {table.target.metric} that run and baseline both reach"
    reason = "the run or its baseline missed the target" if table.key == TARGET else "there is no target"
    return f"some speedups are taken at {value}, since {reason}"


def _describe_missing_runs(table: RankingTable) -> str:
    """Return what to do about errors of the simulator that have too few runs for a verdict; "" if there are none."""
    unsure = []
    for row in list_true_twins(table):
        for error in (row.error, *row.errors.values()):
            if error and error.missing_runs:
                unsure.append(error)
    if not unsure:
        return ""
    fix = "add seeds"
    if any(error.ratio.size < 3 for error in unsure):
        seeds = "--seed 0,1,2" if table.first_run.is_script else "-m seed=0,1,2"
        fix = f"run at least 3 seeds ({seeds})"
    return f"errors without a verdict may or may not be within {TOLERANCE:.0%}: {fix}"
