"""Gives a recorded run the times of another timing of the same training.

A run's files keep its first timing. If it is timed again, the median counts, so its summary lists its timings. The
summary also has a factor for its baseline: that one's median time over the time in its own folder. The run's copy of
the baseline, in `baselines.json`, has the median time already.
"""

from collections.abc import Iterable, Mapping
from statistics import median
from typing import Any

ID = "speedup/baseline_id"  # the key for the id of the baseline that a run is compared with
OWN_ID = "speedup/own_baseline_id"  # the run's original baseline, if its sweep has put a better one under `ID`
TIMING_FACTOR = "speedup/timing_factor"  # the factor for the recorded times of the run's original baseline
BEST_FACTOR = "speedup/best_timing_factor"  # the factor for the recorded times of that better baseline
TIMINGS = "time/timings_s"  # the timings of a short run, beginning with the one that its files have
MEDIAN = "time/median_timing_s"
COMMAND_ID = "run/command_id"  # an id that the jobs of one command share
AWAITS_BASELINE = "speedup/awaits_baseline"  # true until a run on Slurm has got its baseline from another job
RECORD_AGE = "time/age_s"  # the age of a baseline whose recorded time is used; this key is never written to a file

_TIMES = ("time/run_s", "time/exchange_s", "target/time_s", "target/exchange_s", "perf/time_per_epoch_s")
_RATES = ("target/samples_per_s", "perf/samples_per_s", "perf/updates_per_s")


def find_median_factor(summary: Mapping[str, Any]) -> float:
    """Return the median of a run's own timings, divided by its recorded time."""
    timings_s = summary.get(TIMINGS, [1.0])
    return median(timings_s) / timings_s[0]


def scale_times(values: Mapping[str, Any], factor: float) -> dict[str, Any]:
    """Return a row or the summary of a run as if its training had taken `factor` times as long.

    >>> scale_times({"time/run_s": 3.0, "perf/samples_per_s": 10.0, "train/loss": 0.5}, 2)
    {'time/run_s': 6.0, 'perf/samples_per_s': 5.0, 'train/loss': 0.5}
    """
    scaled = dict(values)
    for key in _TIMES:
        if key in scaled:
            scaled[key] *= factor
    for key in _RATES:
        if key in scaled:
            scaled[key] /= factor
    return scaled


def scale_rows(rows: Iterable[dict[str, Any]], factor: float) -> list[dict[str, Any]]:
    """Return the rows of a run as if its training had taken `factor` times as long."""
    if factor == 1:
        return list(rows)
    return [scale_times(row, factor) for row in rows]
