"""Gives the real runs of a table the times that agree with their repeated timings, so that times divide to speedups.

A short run and its baseline are timed in turns (`runner/baselines/retiming.py`). That measures their ratio well, while
each recorded time has the speed of the machine at its moment. So a baseline gets the mean of the times that its runs
imply, and each of these runs gets that time divided by its speedup:

                recorded   speedup   implies   in the table
    baseline     125 ms                           155 ms
    1 worker     180 ms     0.90     162 ms       173 ms
    2 workers    162 ms     0.92     149 ms       169 ms

The geometric mean of these runs' times stays as recorded, so a single run keeps its time.
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from statistics import geometric_mean

from harness.compare.ranking.references import own_id
from harness.compare.reading.run import Run
from harness.records.metrics import TIMING_FACTOR

_TARGET_RATE = "target/samples_per_s"
_RUN_RATE = "perf/samples_per_s"
_TIMES = ("target/time_s", "target/exchange_s", "time/run_s", "perf/time_per_epoch_s")
_RATES = (_TARGET_RATE, _RUN_RATE, "perf/updates_per_s")


def align_times(runs: Sequence[Run], known: Mapping[str, Run], repetitions: Iterable[Sequence[Run]]) -> dict[str, Run]:
    """Return the runs and baselines whose times change, by id. Their speedups need no `TIMING_FACTOR` any more.

    Args:
        runs: the runs of a table.
        known: their baselines, by id.
        repetitions: groups of baselines that did the same work, and so get the same time.
    """
    timed: dict[str, Run] = {}
    for run in runs:
        if TIMING_FACTOR in run.summary and own_id(run) in known:
            timed[run.id] = run
    timed_beside: dict[str, list[Run]] = {}
    for run in timed.values():
        timed_beside.setdefault(own_id(run) or "", []).append(run)
    scales: dict[str, float] = {}
    for baseline_id in timed_beside:
        scales |= _find_scales([known[baseline_id]], timed_beside)
    for group in repetitions:
        if len(group) > 1:
            scales |= _find_scales(group, timed_beside)
    aligned = {}
    for baseline_id, scale in scales.items():
        aligned[baseline_id] = _scale_times(known[baseline_id], scale)
    # A run may be the baseline of a later one.
    for run in sorted(timed.values(), key=lambda run: run.id not in timed_beside):
        baseline = known[own_id(run) or ""]
        scales[run.id] = scales[baseline.id] / run.summary[TIMING_FACTOR]
        is_timed_to_target = _TARGET_RATE in run.summary and _TARGET_RATE in baseline.summary
        prefix = "target/" if is_timed_to_target else ""
        aligned[run.id] = _scale_times(run, scales[run.id], prefix)
    return aligned


def _find_scales(baselines: Sequence[Run], timed_beside: Mapping[str, Sequence[Run]]) -> dict[str, float]:
    """Return the factors that give baselines the mean of their implied times. Undisturbed timings come first."""
    key = _RUN_RATE
    if all(_TARGET_RATE in baseline.summary for baseline in baselines):
        key = _TARGET_RATE
    calm_rates: list[float] = []
    disturbed_rates: list[float] = []
    for baseline in baselines:
        for run in timed_beside.get(baseline.id, [baseline]):
            factor = 1.0 if run is baseline else run.summary[TIMING_FACTOR]
            implied_rate = baseline.summary[key] / factor
            if run.is_disturbed:
                disturbed_rates.append(implied_rate)
            else:
                calm_rates.append(implied_rate)
    mean_rate = geometric_mean(calm_rates or disturbed_rates)
    return {baseline.id: baseline.summary[key] / mean_rate for baseline in baselines}


def _scale_times(run: Run, scale: float, prefix: str = "") -> Run:
    """Return a run that takes `scale` times as long, in its curves and in the summary's keys with this prefix."""
    summary = dict(run.summary)
    for key in _TIMES:
        if key in summary and key.startswith(prefix):
            summary[key] *= scale
    for key in _RATES:
        if key in summary and key.startswith(prefix):
            summary[key] *= 1 / scale
    if TIMING_FACTOR in summary:
        summary[TIMING_FACTOR] = 1.0
    return replace(run, summary=summary, time_scale=scale)
