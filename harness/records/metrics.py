"""Computes the metrics of docs/reference/metrics.md: SI units, fractions 0..1; a metric that does not apply is absent.

    T1 / TP = (rP / r1) * (n1 / nP)

    n: samples until the target loss, T: seconds until then, r = n / T; 1: the baseline, P: the run on P workers

so the speedup to the target is the gain in throughput times statistical efficiency (Zhang and Re, VLDB 2014, section 2,
call the two hardware and statistical efficiency).
"""

from __future__ import annotations  # the types below would import torch, which reading a record does not need

import math
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from itertools import pairwise
from numbers import Real
from typing import Any

from harness.errors import require
from harness.records.noise import Noise, estimate_curve_margin, estimate_margin
from harness.records.time_scale import RECORD_AGE
from harness.target import BASELINE_NOISE, KEYS, NOISE, NOISY, Target
lazy from hardware.base import Execution, WorkerReport
lazy from harness.core.contract.observation import Observation

Row = dict[str, Any]
Summary = dict[str, Any]

GLOBAL_BATCH = "run/global_batch"
SENT_BYTES = "progress/sent_bytes"
RANGE_KEYS = ("speedup/throughput_min", "speedup/throughput_max")
TIMING_KEYS: tuple[str, ...] = ("speedup/timings", "speedup/timed_once", *RANGE_KEYS)
COMMON_KEYS: tuple[str, ...] = ("speedup/time_to_common_value", "stat/efficiency_at_common_value")
COMMON_KEYS += ("target/common_value", "target/common_uncertainty_frac")
INTERVAL_KEYS: tuple[str, ...] = ("speedup/time_to_target_low", "speedup/time_to_target_high")
INTERVAL_KEYS += ("stat/efficiency_ratio_low", "stat/efficiency_ratio_high")
# These keys of a summary depend on when its run reached the target.
AT_TARGET = {"speedup/time_to_target", "stat/efficiency_ratio", "speedup/parallel_efficiency", "speedup/baseline_s"}
AT_TARGET |= {"speedup/throughput", "speedup/throughput_over", "speedup/self", "speedup/self_over"}
AT_TARGET |= {"speedup/cause", "speedup/command", "speedup/advice"}
AT_TARGET |= {*COMMON_KEYS, *INTERVAL_KEYS, *TIMING_KEYS, BASELINE_NOISE}


def history(
    observations: Sequence[Observation],
    evaluations: Sequence[Mapping[str, float]],
    num_samples: int,
    start_host_s: float,
) -> list[Row]:
    """Return one row per observation, with its epoch, sample count, update count and times.

    Rates are measured over the interval since the previous row. Values that are not finite are left out.

    Args:
        observations: in the order of `samples`; the first is the initial model, at 0 samples and 0 seconds.
        evaluations: the result of `Problem.evaluate` for each observation.
        num_samples: size of the training set.
        start_host_s: `time.perf_counter()` when the run began.
    """
    assert observations[0].samples == 0 and observations[0].time_s == 0, "the first row is the initial model"
    rows: list[Row] = []
    for observation, values in zip(observations, evaluations, strict=True):
        rows.append(next_row(rows[-1] if rows else None, observation, values, num_samples, start_host_s))
    return rows


def next_row(
    before: Row | None, observation: Observation, values: Mapping[str, float], num_samples: int, start_host_s: float
) -> Row:
    """Return the row of one observation, given the row before it; see `history`."""
    row = {
        "progress/epoch": observation.samples / num_samples,
        "progress/sample": observation.samples,
        "progress/update": observation.updates,
        "time/run_s": observation.time_s,
        "time/wall_s": observation.host_s - start_host_s,
        **finite(values),
    }
    if observation.sent_bytes is not None:
        row[SENT_BYTES] = observation.sent_bytes
    return row | (_compute_interval_rates(before, row) if before else {})


class SteadyRates:
    """Computes the rates in the rows of an asynchronous run, whose workers may report at nearly the same moment.

    A rate is measured from the latest earlier row that is at least half the mean row spacing away.

    Args:
        marks: a tuple (time_s, samples, updates) for each row so far.
    """

    def __init__(self, marks: Sequence[tuple[float, int, int]]) -> None:
        self._marks = list(marks)

    def until(self, seen: Observation) -> Row:
        """Return the rates for the row of the next observation."""
        least_s = seen.time_s / max(1, len(self._marks)) / 2  # half the mean spacing of the rows
        row: Row = {}
        for time_s, samples, updates in reversed(self._marks):
            seconds = seen.time_s - time_s
            if seconds > least_s and samples < seen.samples:
                row["perf/samples_per_s"] = (seen.samples - samples) / seconds
                row["perf/updates_per_s"] = (seen.updates - updates) / seconds
                break
        self._marks.append((seen.time_s, seen.samples, seen.updates))
        return row


def first_divergence(
    observations: Sequence[Observation], evaluations: Sequence[Mapping[str, float]]
) -> Observation | None:
    """Return the first observation with a value that is not finite, or None."""
    for observation, values in zip(observations, evaluations, strict=True):
        if len(finite(values)) < len(values):
            return observation
    return None


def summarise(
    execution: Execution,
    rows: Sequence[Row],
    num_samples: int,
    num_workers: int,
    target_loss: Target | float | None,
    probes: Sequence[Row] = (),
    num_data_servers: int = 0,
) -> Summary:
    """Return a run's summary: final losses, rates, the breakdown of time, traffic, and the time to the target.

    Args:
        rows: the result of `history`.
        num_samples: size of the training set.
        target_loss: the target, or a value of `train/loss` to reach, or None.
        probes: the additional evaluations that have located the target.
        num_data_servers: how many of the ranks after the workers are data servers. They have the last ranks.
    """
    # A failed run has no reports; its last observation is the best estimate of its length.
    run_s = execution.run_s or rows[-1]["time/run_s"]
    last = {key: value for key, value in rows[-1].items() if key != "time/left_s"}
    first_data_server = len(execution.workers) - num_data_servers
    servers = execution.workers[num_workers:first_data_server]
    data_servers = execution.workers[first_data_server:]
    return {
        **finite(execution.metrics),
        **last,
        "time/run_s": run_s,
        "run/num_workers": num_workers,
        **rates(last["progress/sample"], last["progress/update"], run_s, num_samples),
        **_summarize_fractions(execution.workers[:num_workers], run_s),
        **_summarize_fractions(servers, run_s, "perf/server_"),
        **_summarize_fractions(data_servers, run_s, "perf/data_server_"),
        **_summarize_traffic(execution.workers, last["progress/update"]),
        **_summarize_memory(execution.workers),
        **to_target(rows, target_loss, probes),
    }


def worker_metrics(workers: Sequence[WorkerReport], run_s: float, updates: int) -> Summary:
    """Return the fractions of time, the traffic and the peak memory from reports that cover `run_s` and `updates`."""
    return _summarize_fractions(workers, run_s) | _summarize_traffic(workers, updates) | _summarize_memory(workers)


def to_target(rows: Sequence[Row], target_loss: Target | float | None, probes: Sequence[Row] = ()) -> Summary:
    """Return when a target, or a value of `train/loss`, was first reached; see `Target.summary`."""
    target = target_loss if isinstance(target_loss, Target) else Target(target_loss)
    return target.summary(rows, probes)


def retarget(summary: Summary, rows: Sequence[Row], target_loss: Target | float | None) -> Summary:
    """Return the same summary for another target, so that an old run can be the baseline of a new one.

    Args:
        rows: all evaluations of the run. They are not needed if the summary already has this target.
    """
    target_entries = to_target(rows, target_loss)
    defining_keys = ("target/value", "target/metric", "target/mode")
    if target_entries and all(summary.get(key) == target_entries.get(key) for key in defining_keys):
        return summary
    return {key: value for key, value in summary.items() if key not in KEYS} | target_entries


def compare_at_target(summary: Mapping[str, Any], baseline: Mapping[str, Any]) -> Summary:
    """Return how much faster the run was than its baseline, and why, with the intervals of `noise.py`.

    If both reached the target, throughput is samples to the target per second to the target, so that the identity in
    this module's docstring holds exactly; otherwise it is measured over the whole runs, and the keys of the target are
    absent. `speedup/throughput_over` says which: "target" or "run".

    Raises:
        UserError: if the runs had different targets (see `retarget`).
    """
    entries = baseline_entries(baseline)
    span, ratio = _compare_throughput(summary, baseline)
    if ratio is not None:
        entries |= {
            "speedup/throughput": ratio,
            "speedup/throughput_over": span,
            "speedup/parallel_efficiency": ratio / summary["run/num_workers"],
            "speedup/baseline_s": baseline["target/time_s" if span == "target" else "time/run_s"],
        }
    if span == "target":
        entries["speedup/time_to_target"] = baseline["target/time_s"] / summary["target/time_s"]
        entries["stat/efficiency_ratio"] = baseline["stat/epochs_to_target"] / summary["stat/epochs_to_target"]
        product = entries["speedup/throughput"] * entries["stat/efficiency_ratio"]
        assert math.isclose(entries["speedup/time_to_target"], product, rel_tol=1e-9), (entries, product)
        entries |= _estimate_intervals(entries, summary, baseline)
        if baseline.get(NOISE, 0.0) >= NOISY:  # the target lies in the noise of the baseline's curve
            entries[BASELINE_NOISE] = baseline[NOISE]
    return entries


def _estimate_intervals(speedups: Summary, summary: Mapping[str, Any], baseline: Mapping[str, Any]) -> Summary:
    """Return the ends of the intervals of a speedup to the target and of its statistical efficiency."""
    noise = Noise.from_target(summary)
    baseline_noise = Noise.from_target(baseline)
    if summary.get("run/id") == baseline["run/id"]:  # the run is its own baseline
        noise = baseline_noise = Noise()
    margins = {
        "speedup/time_to_target": estimate_margin(noise, baseline_noise),
        "stat/efficiency_ratio": estimate_curve_margin(noise, baseline_noise),
    }
    ends = {}
    for key, margin in margins.items():
        ends[f"{key}_low"] = speedups[key] / (1 + margin)
        ends[f"{key}_high"] = speedups[key] * (1 + margin)
    return ends


def compare_at_common_value(
    rows: Sequence[Mapping[str, Any]], baseline: Sequence[Mapping[str, Any]], target: Target
) -> Summary:
    """Return the speedup and the statistical efficiency at the best value that a run and its baseline both reach.

    The result is empty if either run holds no better value than that of its initial model.

    Args:
        rows, baseline: all evaluations of each run, in the order of their samples.
        target: names the metric, and whether it should rise or fall. Its level is ignored.
    """
    curve = [row[target.metric] for row in rows if target.metric in row]
    baseline_curve = [row[target.metric] for row in baseline if target.metric in row]
    if not curve or not baseline_curve:
        return {}

    # Find the values that both runs reach, and that are better than both initial ones.
    sign = -1 if target.rises else 1  # with this sign, lower is better
    best = max(min(sign * value for value in curve), min(sign * value for value in baseline_curve))
    initial = min(sign * curve[0], sign * baseline_curve[0])
    candidates = {value for value in curve + baseline_curve if best <= sign * value < initial}

    # Take the best of them that gives both runs a time to it, as a target would.
    best_first = sorted(candidates, reverse=target.rises)
    for value, worse in pairwise([*best_first, math.inf]):  # infinity gives the last value a pair too
        if math.isclose(value, worse, rel_tol=1e-6):
            continue  # float32's rounding would decide which of two equal evaluations meets it
        common_target = replace(target, value=value)
        run, base = map(common_target.summary, (rows, baseline))
        if "target/samples_per_s" in run and "target/samples_per_s" in base:
            return {
                "speedup/time_to_common_value": base["target/time_s"] / run["target/time_s"],
                "stat/efficiency_at_common_value": base["stat/epochs_to_target"] / run["stat/epochs_to_target"],
                "target/common_value": value,
                "target/common_uncertainty_frac": max(run["target/uncertainty_frac"], base["target/uncertainty_frac"]),
            }
    return {}


def baseline_entries(baseline: Mapping[str, Any]) -> Summary:
    """Return the summary entries that name a run's baseline, and say whether its time is disturbed or old."""
    entries: Summary = {f"speedup/baseline_{key}": baseline[f"run/{key}"] for key in ("id", "name", "kind")}
    if "perf/disturbed_frac" in baseline:
        entries["speedup/baseline_disturbed_frac"] = baseline["perf/disturbed_frac"]
    if RECORD_AGE in baseline:
        entries["speedup/baseline_age_s"] = baseline[RECORD_AGE]
    return entries


def time_to_best(rows: Sequence[Row], baseline: Sequence[Row]) -> Summary:
    """Return how much earlier than its baseline a search reached the best `train/loss` that both found.

    Rows are not interpolated: between two rows, the earlier row's loss counts.
    """
    curve = [(row["train/loss"], row["time/run_s"]) for row in rows if "train/loss" in row]
    baseline_curve = [(row["train/loss"], row["time/run_s"]) for row in baseline if "train/loss" in row]
    if not curve or not baseline_curve:
        return {}
    best_loss = max(min(loss for loss, _ in curve), min(loss for loss, _ in baseline_curve))
    curves = (curve, baseline_curve)
    run_s, baseline_s = (next(time_s for loss, time_s in points if loss <= best_loss) for points in curves)
    return {"speedup/time_to_best": baseline_s / run_s, "speedup/best_loss": best_loss} if run_s > 0 else {}


def _compare_throughput(summary: Mapping[str, Any], baseline: Mapping[str, Any]) -> tuple[str, float | None]:
    """Return the span over which both throughputs are known, "target" or else "run", and their ratio; or "", None."""
    require(
        summary.get("target/value") == baseline.get("target/value"),
        "target.loss",
        f"must equal the baseline's ({baseline.get('target/value')}): choose baseline=auto, or that target",
        summary.get("target/value"),
    )
    for span, key in (("target", "target/samples_per_s"), ("run", "perf/samples_per_s")):
        if key in summary and key in baseline:
            return span, summary[key] / baseline[key]
    return "", None


def finite(values: Mapping[str, Any]) -> Row:
    """Return the values without those that are nan or infinite."""
    return {key: value for key, value in values.items() if not isinstance(value, Real) or math.isfinite(value)}


def _compute_interval_rates(before: Row, row: Row) -> Row:
    seconds = row["time/run_s"] - before["time/run_s"]
    # Two workers may report in a different order than they read the clock.
    if seconds <= 0:
        return {}
    return {
        "perf/samples_per_s": (row["progress/sample"] - before["progress/sample"]) / seconds,
        "perf/updates_per_s": (row["progress/update"] - before["progress/update"]) / seconds,
    }


def rates(samples: int, updates: int, run_s: float, num_samples: int) -> Summary:
    """Return the throughput of a run; {} if it has processed no sample."""
    if run_s <= 0 or samples == 0:
        return {}
    return {
        "perf/samples_per_s": samples / run_s,
        "perf/updates_per_s": updates / run_s,
        "perf/time_per_epoch_s": run_s * num_samples / samples,
    }


def _summarize_fractions(workers: Sequence[WorkerReport], run_s: float, prefix: str = "perf/") -> Summary:
    """Return the shares of these ranks' time, under keys that begin with `prefix`."""
    if not workers or run_s <= 0:
        return {}
    seconds = {
        "compute_frac": sum(worker.compute_s for worker in workers),
        "comm_frac": sum(worker.comm_s for worker in workers),
        # A worker that has finished is idle until the run ends.
        "idle_frac": sum(worker.idle_s + max(0.0, run_s - worker.finish_s) for worker in workers),
    }
    if data_s := sum(worker.data_s for worker in workers):
        seconds["data_frac"] = data_s
    # Timers of different resolution may add up to slightly more than the run's time.
    seconds["other_frac"] = max(0.0, len(workers) * run_s - sum(seconds.values()))
    total = sum(seconds.values())
    return {prefix + key: value / total for key, value in seconds.items()}


def _summarize_traffic(workers: Iterable[WorkerReport], updates: int) -> Summary:
    sent_bytes = sum(worker.sent_bytes for worker in workers)
    if sent_bytes == 0:
        return {}
    entries: Summary = {"comm/bytes_total": sent_bytes}
    if updates > 0:
        entries["comm/bytes_per_update"] = sent_bytes / updates
    return entries


def _summarize_memory(workers: Sequence[WorkerReport]) -> Summary:
    entries: Summary = {}
    for key, field in (("mem/worker_peak_bytes_max", "peak_bytes"), ("mem/device_peak_bytes_max", "device_peak_bytes")):
        peaks = [getattr(worker, field) for worker in workers if getattr(worker, field) is not None]
        if peaks:
            entries[key] = max(peaks)
    return entries
