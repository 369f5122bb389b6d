"""The answer of a tuning for one problem and clock: times, speedups and ties, only from runs with fresh seeds.

The speedups and the verdicts are those that the ranking of a sweep gives these runs (ranking.py).

`--json` writes an entry for each row, best first. Predictions and fits are only in `results.json`. An entry has:

    algorithm, num_workers, hardware, problem, target, clock   which row it is; `varied` has its other swept settings
    learning_rate, tuned, global_batch                         the best rate, all tuned settings, a step's samples
    time_to_target_s, epochs_to_target, steps_to_target        geometric means; `_low` and `_high` end a 95% interval
    speedup, throughput_speedup, statistical_efficiency        against `baseline`, which has its own settings and times
    outcome                      won, tied, undecided or lost, against the baseline too (compare/verdict/judge.py)
    loses_to_baseline            whether the baseline beats it, or holds the target with more seeds
    ties_with_best               whether the first row does not beat it
    rough, disturbed             the marks of a comparison
    seeds, seeds_reached, runs   the fresh seeds, how many of them reached the target, and their folders
    command, error               the command that repeats the first run, and why the row has no time
"""

import shlex
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from functools import cached_property
from pathlib import Path
from typing import Any

from harness.commands.tune.executing import as_overrides
from harness.commands.tune.ranking import join_clocks, rank_runs, read_final_runs
from harness.commands.tune.study import BestRow
from harness.compare.grouping.statistics import Interval, geometric_mean
from harness.compare.ranking.best_baseline import TUNED
from harness.compare.ranking.lines import TARGET, RankedLine
from harness.compare.ranking.rows import RankingTable
from harness.compare.reading.run import ComparedRun
from harness.compare.verdict import contests
from harness.compare.verdict.duels import is_slowdown
from harness.compare.verdict.judge import LOST, UNDECIDED, WON
from harness.records.baselines import Reference, add_baselines, shrink_curve
from harness.records.record import Record
from harness.records.speedup import Speedup
from harness.runner.advice.remedies import merge_overrides
from harness.runner.checks.streams import suggest_stream_length
from harness.runner.program.timed_as import describe_sources
from harness.runner.rates.running import stop_at_target, why_missed
from harness.settings.folders import shown
from harness.target import is_rough
from harness.terminal.calls import describe_call
from harness.terminal.caveats import is_disturbed
from harness.terminal.commands import typed
from harness.tuning.trials import BATCH, RATE

Entry = dict[str, Any]


@dataclass(frozen=True)
class MeasuredRow:
    """A row's best settings, with the results of their runs with fresh seeds, which the search has not used.

    Args:
        runs: the runs that can be read.
        line: their results in the ranking; None for the baseline, and for a row without runs.
    """

    winner: BestRow
    runs: Sequence[ComparedRun]
    line: RankedLine | None = None

    @cached_property
    def summaries(self) -> dict[int, Mapping[str, Any]]:
        """By seed, the summaries of the runs that reached the target and did not lose it again."""
        return {run.seed: run.summary for run in self.runs if TARGET in run.summary}

    @property
    def is_whole(self) -> bool:
        """Whether every seed reached the target."""
        return 0 < len(self.summaries) == len(self.winner.runs)

    @property
    def num_workers(self) -> int:
        """The number of workers."""
        return 1 if self.winner.row.case.is_sequential else self.winner.row.setup.num_workers

    @property
    def batch_size(self) -> int:
        """The batch size of one worker. A setting of 0 stands for the whole training set."""
        default = 1 if self.winner.row.case.is_sequential else self.winner.row.setup.algorithm.batch_size
        return int(dict(self.winner.settings).get(BATCH, default)) or self.winner.row.setup.problem.num_samples

    @property
    def global_batch(self) -> int:
        """The global batch size: the samples of one step over all workers that take the step together."""
        setup = self.winner.row.setup
        batches = setup.step_samples // (setup.algorithm.batch_size or setup.problem.num_samples)
        return self.batch_size * (1 if self.winner.row.case.is_sequential else batches)

    @property
    def speedups(self) -> Mapping[str, Interval]:
        """The `RankedLine.speedups` of the row; empty unless it has a speedup to the target."""
        return self.line.speedups if self.line and "time_to_target" in self.line.speedups else {}

    def samples(self, key: str) -> list[list[float]]:
        """Return `key` of each run that reached the target, nested as `harness.compare.grouping.statistics` expects."""
        return [[summary[key]] for summary in self.summaries.values()]

    def mean(self, key: str = TARGET) -> Interval:
        """Return the geometric mean of a value over the seeds that reached the target."""
        return geometric_mean(self.samples(key))


class TunedRows:
    """The tuned rows of one problem and clock, which are ranked against each other.

    Args:
        slurm_overrides: the settings that have sent the trials to Slurm, which the printed commands keep.

    Attributes:
        rows: the tuned rows, the fastest first.
        sequential: the tuned sequential run. `baseline` is the same, but None if none of its seeds reached the target.
        table: the ranking of the rows; None if none has a run.
    """

    def __init__(self, winners: Sequence[BestRow], slurm_overrides: Sequence[str] = ()) -> None:
        self._slurm_overrides = slurm_overrides
        measured = [MeasuredRow(winner, read_final_runs(winner)) for winner in winners]
        rows = [row for row in measured if not row.winner.row.case.is_sequential]
        (self.sequential,) = (row for row in measured if row.winner.row.case.is_sequential)
        self.baseline = self.sequential if self.sequential.summaries else None
        self.table = rank_runs([row.runs for row in rows], self.baseline.runs if self.baseline else [])
        row_by_run = {row.runs[0].id: row for row in rows if row.runs}
        lines = self.table.lines if self.table else []
        self.rows = [replace(row_by_run[line.cell.first_run.id], line=line) for line in lines]
        self.rows += [row for row in rows if not row.runs]
        self.setup = self.rows[0].winner.row.setup

    @cached_property
    def _verdicts(self) -> contests.Contest:
        """The contest of all rows that have runs. Unlike in a sweep's files, they also compete across conditions."""
        assert self.table is not None
        return contests.Contest({}, self.table.lines, TARGET, self.table.design, joins_variants=False)

    def entry(self, row: MeasuredRow) -> Entry:
        """Return a row as the dictionary that --json writes. Missing values are None."""
        winner = row.winner
        setup = row.winner.row.setup
        baseline = self.baseline
        entry: Entry = {"algorithm": setup.choices["algorithm"], "num_workers": row.num_workers}
        entry |= {"hardware": setup.choices["hardware"], "problem": setup.choices["problem"]}
        if setup.timed_as is not None:
            entry |= {"timed_as": setup.choices["timed_as"], "note": describe_sources(setup)}
        entry["varied"] = list(winner.row.varied)
        entry["target"] = str(setup.settings.target)
        entry["clock"] = setup.hardware.clock_kind
        entry |= {"learning_rate": dict(winner.settings)[RATE], "tuned": dict(winner.settings)}
        entry |= {"global_batch": row.global_batch, **_describe_times(row)}
        entry |= _describe_speedups(row) | self._describe_verdicts(row)
        entry["baseline"] = baseline and {"tuned": dict(baseline.winner.settings), **_describe_times(baseline)}
        entry["command"] = command(winner, self._slurm_overrides) if winner.runs else None
        return entry | {"error": "" if row.summaries else why_not(row)}

    def amend_records(self) -> None:
        """Give each run's record the source of its rate, the baseline's run with its seed, and its speedups."""
        baselines = {}
        for run in self.sequential.runs:
            if run.seed in self.sequential.summaries:
                baselines[run.seed] = shrink_curve(Reference.from_record(Record(run.directory)))
        for row in self.rows:
            for run in row.runs:
                record = Record(run.directory)
                summary = dict(run.summary)
                if run.seed in row.summaries and run.seed in baselines:
                    add_baselines(record, {"baseline": baselines[run.seed]})
                    summary |= {**Speedup(run, baselines[run.seed]).summarize(), TUNED: True}
                record.finish(summary, run.summary["run/status"])

    def _describe_verdicts(self, row: MeasuredRow) -> Entry:
        line = row.line
        if line is None:
            return {"ties_with_best": False, "loses_to_baseline": self.baseline is not None, "outcome": LOST}
        verdicts = self._verdicts
        outcome = verdicts.result.rate(line)
        if not outcome and line is verdicts.leader:  # it has no rival
            outcome = WON
        elif not outcome:  # no row has held the target with all seeds
            outcome = UNDECIDED if row.summaries else LOST
        is_tied = any(line is tied for tied in verdicts.tied)
        num_held = 0 if line.is_invalid else len(row.summaries)
        return {
            "ties_with_best": is_tied or (row is self.rows[0] and bool(row.summaries)),
            "loses_to_baseline": is_slowdown(line) or num_held < len(self.sequential.summaries),
            "outcome": outcome,
        }


def rank_winners(of_problem: Sequence[TunedRows]) -> RankingTable | None:
    """Return the table of one problem's contests, which differ in their clock; None if no row has a run."""
    return join_clocks([contest.table for contest in of_problem if contest.table])


def command(winner: BestRow, slurm_overrides: Sequence[str] = ()) -> str:
    """Return the command that repeats a winner's run with its first seed."""
    case = winner.row.case
    folders = [f"--config-dir={shown(Path(case.config_dir))}"] if case.config_dir else []
    arguments = [*folders, *merge_overrides(case.overrides, _list_winning_settings(winner))]
    if slurm_overrides:
        arguments = ["-m", *arguments, *slurm_overrides]
    return f"{typed('run')} {shlex.join(arguments)}"


def describe_repeating_call(winner: BestRow) -> str:
    """Return the call in Python that repeats a winner's run: the tuning's own, with one value for each setting."""
    row = winner.row
    of_row = ("algorithm=", "hardware=", "hardware.num_workers=")
    of_winner = [word for word in row.case.overrides if word in row.varied or word.startswith(of_row)]
    return describe_call("run", merge_overrides(of_winner, _list_winning_settings(winner)))


def _list_winning_settings(winner: BestRow) -> list[str]:
    """Return the overrides that turn a row of a tuning into its winner's run with the first seed."""
    seed, *_ = winner.runs  # the keys are the seeds
    settings = winner.row.setup.settings
    run = stop_at_target(winner.row.setup, seed, max(final.spent_epochs for final in winner.runs.values()))
    overrides = as_overrides(winner.settings)
    if seed != settings.seed:
        overrides.append(f"seed={seed}")
    if run.taken_from is not None:
        overrides += run.taken_from.list_overrides()
    overrides += suggest_stream_length(run)
    overrides.append(f"budget.epochs={run.epochs:g}")
    if run.settings.budget.until_target:
        overrides.append("budget.until_target=true")
    return [*overrides, "baseline=tuned"]


def why_not(row: MeasuredRow) -> str:
    """Return why a row has no time to the target."""
    if not row.winner.runs:
        return why_missed(row.winner.tuned, row.winner.row.setup)
    errors = [run.error for run in row.winner.runs.values() if run.error]
    return errors[0] if errors else "no run with a fresh seed reached and held the target: choose an easier target"


def _describe_times(row: MeasuredRow) -> Entry:
    entry = _flatten_interval("time_to_target", row.mean() if row.summaries else None, "_s")
    for name in ("epochs", "steps"):
        entry[f"{name}_to_target"] = row.mean(f"stat/{name}_to_target").value if row.summaries else None
    entry |= {"seeds": list(row.winner.runs), "seeds_reached": len(row.summaries)}
    entry["rough"] = any(map(is_rough, row.summaries.values()))
    entry["disturbed"] = any(map(is_disturbed, row.summaries.values()))
    return entry | {"runs": [run.record for run in row.winner.runs.values() if run.record]}


def _describe_speedups(row: MeasuredRow) -> Entry:
    entry = _flatten_interval("speedup", row.speedups.get("time_to_target"))
    for key, name in (("statistical_efficiency", "statistical_efficiency"), ("throughput_speedup", "throughput")):
        entry[key] = row.speedups[name].value if row.speedups else None
    return entry


def _flatten_interval(name: str, interval: Interval | None, unit: str = "") -> Entry:
    low, high = (interval.low, interval.high) if interval and interval.is_known else (None, None)
    return {f"{name}{unit}": interval and interval.value, f"{name}_low{unit}": low, f"{name}_high{unit}": high}
