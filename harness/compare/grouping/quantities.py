"""The quantities that are compared, each a number from a run's `summary.json`, or None if it does not apply."""

import math
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from statistics import fmean, stdev
from typing import Any, NamedTuple

from harness.compare.grouping.cells import Cell
from harness.compare.grouping.statistics import Interval, geometric_mean
from harness.compare.reading.run import ComparedRun
from harness.records.metrics import GLOBAL_BATCH

Summary = Mapping[str, Any]
Measure = Callable[[Summary], float | None]

SHARES = ("compute", "comm", "idle", "other", "data")  # perf/*_frac: fractions of workers x run time, which sum to 1
# The keys of peak memory. That of a whole process is left out, since it is mostly Python's.
PEAKS = ("mem/device_peak_bytes_max", "predicted/peak_memory_bytes_max")
SENT = "target/sent_bytes"
HELD = ("parameter", "gradient", "optimizer", "activation")  # the kinds of memory in the keys mem/*_bytes_max


def value(summary: Summary, key: str) -> float | None:
    """Return a number from the summary; None if it is missing or 0, which has no logarithm and no ratio."""
    return summary.get(key) or None


def throughput(summary: Summary, over: str) -> float | None:
    """Return the throughput speedup if it spans `over`: up to the "target", or the whole "run"; None for a baseline."""
    if _is_baseline(summary) or summary.get("speedup/throughput_over") != over:
        return None
    return summary["speedup/throughput"]


def speedup(summary: Summary) -> float | None:
    """Return the speedup to the target; None for a baseline."""
    return None if _is_baseline(summary) else value(summary, "speedup/time_to_target")


def _is_baseline(summary: Summary) -> bool:
    return summary.get("speedup/baseline_id") == summary.get("run/id")


def held(summary: Summary) -> float | None:
    """Return the bytes of the tensors that a worker holds during a step, if the algorithm records them."""
    total_bytes = 0
    for part in HELD:
        size_bytes = summary.get(f"mem/{part}_bytes_max")
        if size_bytes is None:
            return None
        total_bytes += size_bytes
    return total_bytes


def sent(summary: Summary) -> float | None:
    """Return the bytes that a run sent; for a user's script, per step, since twins may stop after different steps."""
    if "perf/step_s" in summary:  # only scripts record this key
        return value(summary, "comm/bytes_per_update")
    return value(summary, "comm/bytes_total")


def average_bytes_to_target(cell: Cell) -> float | None:
    """Return the mean bytes until the target, of the runs that reached it; None if one of them did not record these."""
    sizes = cell.values(SENT)
    if not sizes or len(sizes) != len(cell.values("target/time_s")):
        return None
    return fmean(sizes)


def global_batch(run: ComparedRun) -> int | None:
    """Return the number of samples of an optimizer step, over all workers; None if the run does not count samples."""
    return run.summary.get(GLOBAL_BATCH) or _infer_global_batch(run)


def _infer_global_batch(run: ComparedRun) -> int | None:
    """Return the global batch from a run's counters. Some runs record none, such as searches."""
    samples = run.summary.get("progress/sample")
    updates = run.summary.get("progress/update")
    if not samples or not updates:
        return None
    batch_size = run.config.get("algorithm", {}).get("batch_size") or 1
    # An update takes a batch from every worker, or else as many batches as the mean update suggests.
    for batches_per_update in (run.num_workers, math.ceil(samples / updates / batch_size)):
        full_batch = batches_per_update * batch_size
        if (updates - 1) * full_batch < samples <= updates * full_batch:  # the last batch may be smaller
            return full_batch
    return round(samples / updates)


def step_samples(summary: Summary) -> float | None:
    """Return the number of samples that all workers together process in the time of a step; None if unknown."""
    if "predicted/step_samples" in summary:
        return summary["predicted/step_samples"]
    samples = summary.get("progress/sample")
    updates = summary.get("progress/update")
    if not samples or not updates:
        return None
    # Asynchronous workers each make an update per step, so a run can have fewer steps than updates.
    steps = summary.get("predicted/steps", updates) + 1  # that key does not count the first step
    return samples / min(updates, steps)


def tokens_per_s(summary: Summary) -> float | None:
    """Return the predicted tokens per second of all workers; None if unknown, or if workers step independently."""
    rate_per_device = summary.get("predicted/tokens_per_s_per_device")
    has_one_update_per_step = summary.get("progress/update", 0) <= summary.get("predicted/steps", 0) + 1
    communicates_periodically = "predicted/period" in summary  # then the predicted step gives the run's throughput
    if rate_per_device and (has_one_update_per_step or communicates_periodically):
        return rate_per_device * summary["run/num_workers"]
    return None


def period(cell: Cell) -> str:
    """Return the unit of work by which a cell's throughput is timed: "step" for a script, else "epoch"."""
    return "step" if cell.first_run.is_script else "epoch"


QUANTITIES: dict[str, Sequence[Measure]] = {  # of a quantity's measures, twins use the first that both of them have
    "time_per_epoch": [partial(value, key="perf/time_per_epoch_s")],
    "time_per_step": [partial(value, key="perf/step_s")],
    "time_to_target": [partial(value, key="target/time_s")],
    "time_to_target_speedup": [speedup],
    "throughput_speedup": [partial(throughput, over="target"), partial(throughput, over="run")],
    "bytes": [sent],
    "staleness": [partial(value, key="async/staleness_mean")],
    "memory": [*(partial(value, key=key) for key in PEAKS), held],
}


def by_seed(cell: Cell, measure: Measure) -> dict[Any, list[float]]:
    """Return the values of a cell's runs by their `repetition`. Runs without the measure are left out."""
    values: dict[Any, list[float]] = {}
    for run in cell.runs:
        number = measure(run.summary)
        if number is not None:
            values.setdefault(run.repetition, []).append(number)
    return values


def quantity(cell: Cell, measure: Measure) -> Interval | None:
    """Return the geometric mean of a cell's runs with its interval; None where no run has this quantity."""
    values = by_seed(cell, measure)
    if not values:
        return None
    return geometric_mean(list(values.values()))


class Spread(NamedTuple):
    """The arithmetic mean and the sample standard deviation over seeds; None where there are too few seeds."""

    mean: float | None
    deviation: float | None
    size: int


def measure_spread(cell: Cell, key: str) -> Spread:
    """Return the spread of a key of `summary.json`. As for intervals, the repetitions of a seed are averaged first."""
    seeds = list(by_seed(cell, lambda summary: summary.get(key)).values())  # the repetitions of each seed
    has_one_seed = len(seeds) == 1  # then its repetitions are the sample
    values = seeds[0] if has_one_seed else list(map(fmean, seeds))
    if not values or not all(map(math.isfinite, values)):
        return Spread(mean=None, deviation=None, size=0)
    is_one_run = has_one_seed and len(set(values)) == 1  # a simulation repeats exactly, which shows no spread
    if is_one_run:
        return Spread(mean=values[0], deviation=None, size=1)
    return Spread(fmean(values), stdev(values), len(values))


def shares(cell: Cell) -> dict[str, float]:
    """Return each activity's mean fraction of workers x run time, omitting activities that no run has."""
    timed = [run.summary for run in cell.runs if "perf/compute_frac" in run.summary]
    fractions = {}
    for activity in SHARES:
        key = f"perf/{activity}_frac"
        if any(key in summary for summary in timed):
            fractions[activity] = fmean(summary.get(key, 0.0) for summary in timed)
    return fractions
