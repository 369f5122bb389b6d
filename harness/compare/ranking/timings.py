"""Gives the real runs of a table their times at one speed of the machine, so that times divide to speedups.

A run times its baseline's step beside its own. That measures their ratio well, while each recorded time has the speed
of the machine at its moment. So the baselines with one step and seed get the mean of the speeds that their runs have
measured, and each of these runs gets its baseline's time divided by its speedup:

                recorded   speedup   implies   in the table
    baseline     125 ms                           155 ms
    1 worker     180 ms     0.90     162 ms       173 ms
    2 workers    162 ms     0.92     149 ms       169 ms

The geometric mean of these runs' times stays as recorded, so a single run keeps its time.
"""

from collections.abc import Mapping, Sequence
from statistics import geometric_mean

from harness.compare.ranking.references import ID, own_id
from harness.compare.reading.run import Run
from harness.records.time_scale import get_factor

_TARGET_RATE = "target/samples_per_s"


def align_times(runs: Sequence[Run], known: Mapping[str, Run], steps: Mapping[str, tuple]) -> dict[str, Run]:
    """Return the runs and baselines whose times change, by id.

    Args:
        runs: the runs of a table.
        known: their baselines, by id.
        steps: for each of these baselines, a key that is equal if their steps cost the same.
    """
    rates = _average_rates(runs, known, steps)
    aligned = {}
    for baseline in known.values():
        if (steps[baseline.id], baseline.seed) in rates:
            rate = rates[steps[baseline.id], baseline.seed]
            aligned[baseline.id] = baseline.scale_times(baseline.time_scale * _get_rate(baseline, baseline) / rate)
    for run in sorted(runs, key=lambda run: run.id not in aligned):  # a run may be the baseline of a later one
        factor = get_factor(run.summary, own_id(run))
        if factor and own_id(run) in aligned:
            baseline = aligned[own_id(run) or ""]
            prefix = "target/" if _TARGET_RATE in run.summary and _TARGET_RATE in baseline.summary else ""
            aligned[run.id] = run.scale_times(baseline.time_scale / factor, prefix)
    return aligned


def match_speed(baseline: Run, timed: Run, run: Run) -> Run:
    """Return a baseline at the speed of another one with the same step, which was timed beside a run."""
    return baseline.scale_times(baseline.time_scale * _get_rate(baseline, run) / _get_rate(timed, run))


def _average_rates(runs: Sequence[Run], known: Mapping[str, Run], steps: Mapping[str, tuple]) -> dict[tuple, float]:
    """Return the samples per second of each step and seed.

    Only the best kind of timings counts: undisturbed ones, else disturbed ones, else those that a job keeps from the
    other jobs of its sweep. A step without any has the mean of its records, unless it is a row of the table.
    """
    timings: dict[tuple, dict[tuple[bool, bool], list[float]]] = {}
    for run in runs:
        for baseline_id in filter(None, known.keys() & {own_id(run), run.summary.get(ID)}):
            baseline = known[baseline_id]
            factor = get_factor(run.summary, baseline_id)
            if factor:
                by_kind = timings.setdefault((steps[baseline_id], baseline.seed), {})
                rates = by_kind.setdefault((baseline_id != own_id(run), run.is_disturbed), [])
                rates.append(baseline.time_scale * _get_rate(baseline, baseline) / factor)
    measured = {*timings, *((steps.get(run.id), run.seed) for run in runs)}
    for baseline in known.values():
        if baseline.kind == "real" and (steps[baseline.id], baseline.seed) not in measured:
            by_kind = timings.setdefault((steps[baseline.id], baseline.seed), {})
            by_kind.setdefault((False, baseline.is_disturbed), []).append(_get_rate(baseline, baseline))
    return {key: geometric_mean(by_kind[min(by_kind)]) for key, by_kind in timings.items()}


def _get_rate(baseline: Run, run: Run) -> float:
    """Return a baseline's samples per second, over the part of it that a run is compared with."""
    have_reached = _TARGET_RATE in baseline.summary and _TARGET_RATE in run.summary
    return baseline.summary[_TARGET_RATE if have_reached else "perf/samples_per_s"]
