"""Converts the times of cells for `judge`, which compares a cell with another one or with sequential training."""

from dataclasses import replace
from functools import partial
from statistics import median_low

from harness.compare.grouping.cells import Cell
from harness.compare.grouping.quantities import by_seed, value
from harness.compare.grouping.statistics import geometric_mean
from harness.compare.ranking.baselines import BASELINE_GONE
from harness.compare.ranking.best_baseline import LIMIT
from harness.compare.ranking.lines import SPEEDUPS, TARGET, RankedLine
from harness.compare.reading.run import ComparedRun
from harness.compare.verdict.judge import LOST, UNDECIDED, Times, Verdict, judge
from harness.compare.verdict.undecided import has_stopped_before
from harness.errors import UserError
from harness.records.noise import Noise
from harness.records.time_scale import ID
from harness.records.trend import Trend, judge_trend
from harness.target import is_rough

THROUGHPUT = "perf/samples_per_s"


def judge_lines(first: RankedLine, second: RankedLine, key: str = "") -> Verdict:
    """Compare a cell with another in a key of `summary.json`, by default in the ranked time."""
    key = key or first.key
    return judge(_read_times(first, key), _read_times(second, key))


def judge_speedup(line: RankedLine, key: str = TARGET) -> Verdict | None:
    """Compare a cell with its baseline, to the target or else in throughput, so that the lead is its speedup.

    Seeds with which the baseline missed the target are left out. The cell can then win, but is otherwise undecided.

    Returns:
        None if the cell has no such speedup, if it is the baseline itself, or if its baseline is not sequential.
    """
    speedup_key = SPEEDUPS["time_to_target" if key == TARGET else "throughput"]
    runs = [run for run in line.cell.runs if run.summary.get(speedup_key)]
    if line.cell.has_blown_up or line.is_invalid:
        return None
    if all(map(_is_baseline_itself, runs)) or not _has_sequential_baseline(line):
        return None
    # The judge gets times in units of the baseline's time: 1 / speedup for the cell, and 1 for the baseline.
    times = {}
    for seed, speedups in by_seed(Cell(runs), partial(value, key=speedup_key)).items():
        times[seed] = [1 / speedup for speedup in dict.fromkeys(speedups)]  # equal repetitions count once
    parallel = replace(_read_times(replace(line, cell=Cell(runs)), key), by_seed=times)
    baselines = [(run.baseline or run).summary for run in runs]
    noise = Noise.from_throughput(baselines[0])
    uncertainty = 0.0
    if key == TARGET:
        noise = Noise.from_target(baselines[0])
        uncertainty = max((summary["target/uncertainty_frac"] for summary in baselines if is_rough(summary)), default=0)
    ones = {seed: [1.0] * len(repetitions) for seed, repetitions in times.items()}
    verdict = judge(parallel, replace(parallel, by_seed=ones, uncertainty=uncertainty, noise=noise))
    has_missed = any(run.baseline and TARGET not in run.baseline.summary for run in line.cell.runs)
    if key == TARGET and has_missed and not verdict.wins:
        return replace(verdict, outcome=UNDECIDED, seeds_needed=0)
    return verdict


def is_slowdown(line: RankedLine) -> bool:
    """Return whether sequential training beats a cell to the target."""
    verdict = judge_speedup(line)
    return verdict is not None and verdict.outcome == LOST


def find_baseline_time(line: RankedLine) -> float:
    """Return the time to the target of a cell's sequential baseline; 0 unless it has held the target with all seeds."""
    if not _has_sequential_baseline(line):
        return 0.0
    times_s = [run.baseline.summary.get(TARGET, 0.0) if run.baseline else 0.0 for run in line.cell.runs]
    return geometric_mean([times_s]).value


def is_baseline_unranked(line: RankedLine) -> bool:
    """Return whether a cell's baseline cannot be ranked: it is gone, or it stopped before the cell reached the target.

    A baseline that was only meant to give a throughput, which `LIMIT` in the run's summary says, does not count.
    """
    return is_baseline_gone(line) or bool(_list_stopped_baselines(line))


def is_baseline_gone(line: RankedLine) -> bool:
    """Return whether a cell lacks its baseline's curve for the table's target, and has not lost to another baseline."""
    return bool(line.cell.values(BASELINE_GONE)) and not is_slowdown(line)


def judge_stopped_baseline(line: RankedLine) -> Trend:
    """Return how likely more epochs would take a cell's stopped baseline to the target, as the median over seeds."""
    trends = []
    for baseline in _list_stopped_baselines(line):
        try:
            trends.append(judge_trend(baseline.evaluations, baseline.target))
        except UserError:  # a history may be damaged
            trends.append(Trend.PROMISING)
    return median_low(trends or [Trend.PROMISING])


def _list_stopped_baselines(line: RankedLine) -> list[ComparedRun]:
    if not _has_sequential_baseline(line):
        return []
    baselines = []
    for run in line.cell.runs:
        if run.baseline and LIMIT not in run.summary and has_stopped_before(run.baseline, run.summary[TARGET]):
            baselines.append(run.baseline)
    return baselines


def collect_times(line: RankedLine, key: str) -> Times:
    """Return a cell's times for a unit of work. It has none if a run blew up, is invalid, or missed the target."""
    if line.cell.has_blown_up or line.is_invalid:
        return Times({})
    if key != THROUGHPUT and not line.reach.reached:
        return Times({})
    return _read_times(line, key)


def _has_sequential_baseline(line: RankedLine) -> bool:
    """Return False if the user has named a parallel run as a cell's baseline."""
    return all(run.baseline is None or run.baseline.num_workers == 1 for run in line.cell.runs)


def _is_baseline_itself(run: ComparedRun) -> bool:
    """Return whether a run is its baseline, or has repeated it."""
    return run.summary.get(ID) == run.id or run.summary.get("speedup/baseline_name") == run.name


def _read_times(line: RankedLine, key: str) -> Times:
    """Return a cell's times for a unit of work, by seed. A throughput is inverted, so that less is always better."""
    times = {}
    for seed, numbers in by_seed(line.cell, partial(value, key=key)).items():
        distinct = dict.fromkeys(numbers)  # repetitions of a simulation are equal, and say nothing about the spread
        if key == THROUGHPUT:
            times[seed] = [1 / rate for rate in distinct]
        else:
            times[seed] = [time_s / line.work for time_s in distinct]
    summary = line.cell.first_run.summary
    if key != TARGET:
        return Times(times, is_exact=line.cell.kind != "real", noise=Noise.from_throughput(summary))
    uncertainty = line.uncertainty if line.is_rough else 0.0
    return Times(times, uncertainty, needs_seeds=True, noise=Noise.from_target(summary))
