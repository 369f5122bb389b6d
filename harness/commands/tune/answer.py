"""The answer of a tuning for one problem and clock: times, speedups and ties, only from runs with fresh seeds.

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

import math
import shlex
from collections.abc import Sequence
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path
from typing import Any

from harness.commands.tune.executing import as_overrides
from harness.commands.tune.study import Winner
from harness.compare.grouping.statistics import Interval, geometric_mean, ratio, unpaired_ratio
from harness.compare.verdict.judge import LOST, TIED, UNDECIDED, WON, Times, Verdict, combine_outcomes, judge
from harness.records.baselines import Reference, add_baselines, shrink_curve
from harness.records.judging import judge_crossing
from harness.records.metrics import Summary, compare
from harness.records.noise import Noise
from harness.records.record import Record
from harness.runner.advice.remedies import merge_overrides
from harness.runner.baselines.trials import stop_at_target, why_missed
from harness.runner.checks.streams import suggest_stream_length
from harness.runner.program.timed_as import describe_sources
from harness.settings.folders import shown
from harness.target import is_rough
from harness.terminal.calls import describe_call
from harness.terminal.caveats import has_invalid_time, is_disturbed
from harness.terminal.commands import typed
from harness.tuning.trials import BATCH, RATE

Entry = dict[str, Any]


@dataclass(frozen=True)
class Measured:
    """A row's best settings, with the results of their runs with fresh seeds, which the search has not used."""

    winner: Winner

    @cached_property
    def summaries(self) -> dict[int, Summary]:
        """The summaries of the runs that reached the target and held it, which means that they did not lose it again.

        The keys are seeds. The records decide, since the results of an earlier version do not say if a run held it.
        """
        records = {seed: Record(Path(run.record)) for seed, run in self.winner.runs.items() if run.reached}
        summaries = {seed: judge_crossing(record, record.summary()) for seed, record in records.items()}
        return {seed: dict(summary) for seed, summary in summaries.items() if "target/lost" not in summary}

    @property
    def is_whole(self) -> bool:
        """Whether every seed reached the target."""
        return 0 < len(self.summaries) == len(self.winner.runs)

    @property
    def held_frac(self) -> float:
        """The fraction of the seeds that reached and held the target; 0 if a time is invalid, so that the row loses."""
        if any(map(has_invalid_time, self.summaries.values())):
            return 0.0
        return len(self.summaries) / max(1, len(self.winner.runs))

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
    def times(self) -> Times:
        """The times to the target, as the judge takes them. At least one seed must have reached it."""
        by_seed = {seed: [summary["target/time_s"]] for seed, summary in self.summaries.items()}
        widths = [summary["target/uncertainty_frac"] for summary in self.summaries.values() if is_rough(summary)]
        noise = Noise.from_target(next(iter(self.summaries.values())))
        return Times(by_seed, uncertainty=max(widths, default=0.0), needs_seeds=True, noise=noise)

    def samples(self, key: str) -> list[list[float]]:
        """Return `key` of each run that reached the target, nested as `harness.compare.grouping.statistics` expects."""
        return [[summary[key]] for summary in self.summaries.values()]

    def mean(self, key: str = "target/time_s") -> Interval:
        """Return the geometric mean of a value over the seeds that reached the target."""
        return geometric_mean(self.samples(key))

    def over(self, other: Measured, key: str = "target/time_s") -> Interval:
        """Return the ratio of this row's mean to `other`'s. Runs with equal seeds start alike, so they are paired."""
        is_paired = self.summaries.keys() == other.summaries.keys()
        return (ratio if is_paired else unpaired_ratio)(self.samples(key), other.samples(key))

    def order(self) -> tuple[float, float]:
        """Return a sort key: the fastest row first, and rows in which a seed missed the target last."""
        return -self.held_frac, self.mean().value if self.summaries else math.inf

    def judge_against(self, other: Measured) -> Verdict | None:
        """Return the verdict against another row; None unless both hold the target with equally many seeds."""
        if not self.summaries or self.held_frac != other.held_frac:
            return None
        return judge(self.times, other.times)

    def rate_against(self, other: Measured) -> str:
        """Return `WON`, `TIED`, `UNDECIDED` or `LOST`. The row that holds the target with more seeds wins.

        The exception is a baseline that holds it with fewer seeds but is faster with those: that is undecided.
        """
        verdict = self.judge_against(other)
        if verdict:
            return verdict.outcome
        shakier, steadier = sorted((self, other), key=lambda row: row.held_frac)
        if shakier.winner.row.case.is_sequential and shakier.summaries and shakier.mean().value < steadier.mean().value:
            return UNDECIDED
        return WON if self.held_frac > other.held_frac else LOST


class Contest:
    """The tuned rows of one problem and clock, which are ranked against each other.

    Args:
        slurm_overrides: the settings that have sent the trials to Slurm, which the printed commands keep.

    Attributes:
        rows: the tuned rows, the fastest first.
        sequential: the tuned sequential run. `baseline` is the same, but None if none of its seeds reached the target.
    """

    def __init__(self, winners: Sequence[Winner], slurm_overrides: Sequence[str] = ()) -> None:
        self._slurm_overrides = slurm_overrides
        measured = [Measured(winner) for winner in winners]
        self.rows = sorted((row for row in measured if not row.winner.row.case.is_sequential), key=Measured.order)
        (self.sequential,) = (row for row in measured if row.winner.row.case.is_sequential)
        self.baseline = self.sequential if self.sequential.summaries else None
        self.setup = self.rows[0].winner.row.setup

    def loses_to_baseline(self, row: Measured) -> bool:
        """Return whether the sequential baseline beats a row, or holds the target with more seeds."""
        return self.baseline is not None and self.baseline.rate_against(row) == WON

    @property
    def fastest(self) -> Measured:
        """The first row or the baseline, whichever is faster on average. It need not beat the others."""
        return min(self.rows[0], self.sequential, key=Measured.order)

    @property
    def rivals(self) -> list[Measured]:
        """The competitors of the fastest one."""
        return [row for row in (*self.rows, self.sequential) if row is not self.fastest]

    @property
    def seeds_needed(self) -> int:
        """About how many seeds in all would decide the contest; 0 if it is decided, or if seeds would not help."""
        verdicts = filter(None, map(self.fastest.judge_against, self.rivals))
        return max((verdict.seeds_needed for verdict in verdicts), default=0)

    def rate(self, row: Measured) -> str:
        """Return whether a row has won, tied or lost among all competitors, or is undecided."""
        if row is self.fastest and row.summaries:
            return combine_outcomes(map(row.rate_against, self.rivals))
        outcome = row.rate_against(self.fastest)
        return outcome if outcome in (TIED, LOST) else UNDECIDED

    def is_tie(self, one: Measured, other: Measured) -> bool:
        """Return whether two rows hold the target with all seeds, and neither is shown to beat the other."""
        return one.is_whole and other.is_whole and one.rate_against(other) in (TIED, UNDECIDED)

    def entry(self, row: Measured) -> Entry:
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
        speedup = baseline.over(row) if baseline and row.summaries else None
        efficiency = baseline.over(row, "stat/epochs_to_target").value if baseline and speedup else None
        entry |= _flatten_interval("speedup", speedup) | {"statistical_efficiency": efficiency}
        entry["throughput_speedup"] = speedup.value / efficiency if speedup and efficiency else None
        entry["ties_with_best"] = bool(row.summaries) and (row is self.rows[0] or self.is_tie(row, self.rows[0]))
        entry["loses_to_baseline"] = self.loses_to_baseline(row)
        entry["outcome"] = self.rate(row)
        entry["baseline"] = baseline and {"tuned": dict(baseline.winner.settings), **_describe_times(baseline)}
        entry["command"] = command(winner, self._slurm_overrides) if winner.runs else None
        return entry | {"error": "" if row.summaries else why_not(row)}

    def amend_records(self) -> None:
        """Give each run's record the baseline's run with the same seed, and its speedups over that."""
        if self.baseline is None:
            return
        for seed in self.baseline.summaries:
            baseline = shrink_curve(Reference.from_record(Record(Path(self.baseline.winner.runs[seed].record))))
            for row in self.rows:
                if summary := row.summaries.get(seed):
                    record = Record(Path(row.winner.runs[seed].record))
                    add_baselines(record, {"baseline": baseline})
                    speedups = compare(summary, baseline.summary) | {"speedup/baseline_tuned": True}
                    record.finish(summary | speedups, summary["run/status"])


def command(winner: Winner, slurm_overrides: Sequence[str] = ()) -> str:
    """Return the command that repeats a winner's run with its first seed."""
    case = winner.row.case
    folders = [f"--config-dir={shown(Path(case.config_dir))}"] if case.config_dir else []
    arguments = [*folders, *merge_overrides(case.overrides, _list_winning_settings(winner))]
    if slurm_overrides:
        arguments = ["-m", *arguments, *slurm_overrides]
    return f"{typed('run')} {shlex.join(arguments)}"


def describe_repeating_call(winner: Winner) -> str:
    """Return the call in Python that repeats a winner's run: the tuning's own, with one value for each setting."""
    row = winner.row
    of_row = ("algorithm=", "hardware=", "hardware.num_workers=")
    of_winner = [word for word in row.case.overrides if word in row.varied or word.startswith(of_row)]
    return describe_call("run", merge_overrides(of_winner, _list_winning_settings(winner)))


def _list_winning_settings(winner: Winner) -> list[str]:
    """Return the overrides that turn a row of a tuning into its winner's run with the first seed."""
    seed, *_ = winner.runs  # the keys are the seeds
    settings = winner.row.setup.settings
    run = stop_at_target(winner.row.setup, seed, max(final.spent_epochs for final in winner.runs.values()))
    overrides = as_overrides(winner.settings)
    if seed != settings.seed:
        overrides.append(f"seed={seed}")
    if run.taken_from is not None:
        overrides.append(run.taken_from.format_override(settings.target))
    overrides += suggest_stream_length(run)
    overrides.append(f"budget.epochs={run.epochs:g}")
    if run.settings.budget.until_target:
        overrides.append("budget.until_target=true")
    return [*overrides, "baseline=tuned"]


def why_not(row: Measured) -> str:
    """Return why a row has no time to the target."""
    if not row.winner.runs:
        return why_missed(row.winner.tuned, row.winner.row.setup)
    errors = [run.error for run in row.winner.runs.values() if run.error]
    return errors[0] if errors else "no run with a fresh seed reached and held the target: choose an easier target"


def _describe_times(row: Measured) -> Entry:
    entry = _flatten_interval("time_to_target", row.mean() if row.summaries else None, "_s")
    for name in ("epochs", "steps"):
        entry[f"{name}_to_target"] = row.mean(f"stat/{name}_to_target").value if row.summaries else None
    entry |= {"seeds": list(row.winner.runs), "seeds_reached": len(row.summaries)}
    entry["rough"] = any(map(is_rough, row.summaries.values()))
    entry["disturbed"] = any(map(is_disturbed, row.summaries.values()))
    return entry | {"runs": [run.record for run in row.winner.runs.values() if run.record]}


def _flatten_interval(name: str, interval: Interval | None, unit: str = "") -> Entry:
    low, high = (interval.low, interval.high) if interval and interval.is_known else (None, None)
    return {f"{name}{unit}": interval and interval.value, f"{name}_low{unit}": low, f"{name}_high{unit}": high}
