"""Compute the history and the summary of a script's run, with the keys that docs/reference/metrics.md defines.

A run has one attempt, and another for each restart. A spawn is a group of ranks that the script has started itself.
"""

import math
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from itertools import pairwise
from statistics import fmean, median

from hardware.launcher.common.attempt import Logged, ScriptAttempt, measured
from hardware.launcher.common.options import LaunchOptions
from hardware.launcher.common.steps import MARK
from harness.commands.launch.step_time import STEP, step_time
from harness.records.metrics import Row, Summary, baseline_entries, finite, worker_metrics

LOSSES = {  # our key -> the keys under which scripts log it; the first that a script uses counts
    "train/loss": ("train/loss", "train_loss", "loss", "train_loss_step", "loss/train", "loss_metrics/global_avg_loss"),
    "eval/loss": ("eval/loss", "val/loss", "eval_loss", "val_loss", "valid/loss", "validation/loss", "loss/val"),
}
STRONG = 0.7  # a rank that computes for less than this fraction of the baseline's step suggests strong scaling


def history(attempts: Sequence[ScriptAttempt], has_values: bool) -> list[Row]:
    """Return a row for the start and for each step, with what the script has logged before its next step.

    A key that is logged twice between two steps begins a further row. Values that are not finite are left out.

    Args:
        has_values: whether the numbers that the script has logged are real; False with fake tensors.
    """
    attempts = _add_earlier_spawns(attempts)
    losses = _find_loss_keys(attempts)
    rows: list[Row] = [{"progress/update": 0, "time/run_s": 0.0}]
    for attempt in attempts:
        earlier_steps = rows[-1]["progress/update"]
        logs = defaultdict[int, list[Logged]](list)  # by the step after which they were logged
        if has_values:
            for logged in attempt.logged:
                logs[logged.step].append(logged)
        ends_s = [0.0, *attempt.steps_s]
        for step, end_s in enumerate(ends_s):  # "step 0" is the attempt's start, and adds no row
            if step > 0:
                rows.append({"progress/update": earlier_steps + step, "time/run_s": attempt.start_s + end_s})
                if step > 1:  # the first step also warms up, so it is not measured
                    rows[-1][STEP] = end_s - ends_s[step - 1]
            for logged in logs[step]:
                values = dict(_rename_values(finite(logged.values), losses))
                if values.keys() & rows[-1].keys():  # a key is logged again
                    time_s = max(rows[-1]["time/run_s"], attempt.start_s + logged.time_s)
                    rows.append({"progress/update": earlier_steps + step, "time/run_s": time_s})
                rows[-1] |= values
    return rows


def _find_loss_keys(attempts: Sequence[ScriptAttempt]) -> dict[str, str]:
    """Return for each of our keys of a loss the key under which the script logs it, if it does."""
    logged_keys: set[str] = set()
    for attempt in attempts:
        for logged in attempt.logged:
            logged_keys.update(logged.values)
    losses: dict[str, str] = {}
    for our_key, script_keys in LOSSES.items():
        if used_keys := [key for key in script_keys if key in logged_keys]:
            losses[our_key] = used_keys[0]
    return losses


def _add_earlier_spawns(attempts: Sequence[ScriptAttempt]) -> list[ScriptAttempt]:
    """Return the attempts, each after the spawns that came before it. An attempt itself is only its last spawn."""
    return [member for attempt in attempts for member in (*attempt.earlier, attempt)]


def _rename_values(values: Mapping[str, float], losses: Mapping[str, str]) -> Iterator[tuple[str, float]]:
    yield from ((f"script/{key}", value) for key, value in values.items())
    yield from ((our_key, values[script_key]) for our_key, script_key in losses.items() if script_key in values)


def summary(attempts: Sequence[ScriptAttempt], rows: Sequence[Row], options: LaunchOptions, num_ranks: int) -> Summary:
    """Return the whole run in one row. Fractions of time, bytes of a step and memory are those of the last attempt."""
    last = attempts[-1]
    begin_s, end_s = measured(last.steps_s, last.end_s)  # the time that `last.workers` covers
    metrics = finite(last.metrics) | {"run/num_workers": num_ranks}
    metrics |= worker_metrics(last.workers, last.run_s or end_s - begin_s, updates=len(last.steps_s[1:]))
    for row in rows:
        metrics |= row  # the last value of each key stays
    metrics["time/run_s"] = last.start_s + last.end_s
    all_attempts = _add_earlier_spawns(attempts)
    metrics["comm/bytes_total"] = sum(attempt.metrics.get("comm/bytes_total", 0) for attempt in all_attempts)
    if not metrics["comm/bytes_total"]:
        del metrics["comm/bytes_total"]
    metrics.pop(STEP, None)  # the rows have left the time of the last step there
    if last.num_spawned:
        metrics["run/spawns"] = [_describe_spawn(attempt) for attempt in _add_earlier_spawns([last])]
    steps_s = [row[STEP] for row in rows if STEP in row]
    if last.earlier:  # only the last spawn counts
        steps_s = _list_step_times(last)
    if steps_s:
        metrics |= step_time(steps_s, last, is_cut=len(last.steps_s) == options.steps)
        if STEP in metrics:
            metrics |= {f"{STEP}_mean": fmean(steps_s), f"{STEP}_max": max(steps_s)}
    if options.fake:
        metrics.pop("mem/worker_peak_bytes_max", None)  # meaningless: fake tensors take no memory
        predicted = {"predicted/step_s": STEP, "predicted/peak_memory_bytes_max": "mem/device_peak_bytes_max"}
        metrics |= {key: metrics[source] for key, source in predicted.items() if source in metrics}
    if len(attempts) > 1:
        metrics["run/restarts"] = [
            {"time_s": _add_earlier_spawns([later])[0].start_s, "error": str(earlier.failure or "")}
            for earlier, later in pairwise(attempts)
        ]
    if warning := _find_warning(attempts, options):
        metrics["run/warning"] = warning
    return metrics


def _list_step_times(attempt: ScriptAttempt) -> list[float]:
    return [end_s - begin_s for begin_s, end_s in pairwise(attempt.steps_s)]


def _describe_spawn(attempt: ScriptAttempt) -> Summary:
    spawn = {"ranks": attempt.num_spawned, "start_s": attempt.start_s, "run_s": attempt.end_s}
    steps_s = _list_step_times(attempt)
    return spawn | {"steps": len(attempt.steps_s)} | ({"step_s": median(steps_s)} if steps_s else {})


def _find_warning(attempts: Sequence[ScriptAttempt], options: LaunchOptions) -> str:
    last = attempts[-1]
    for logged in () if options.fake else last.logged:
        for key in LOSSES["train/loss"]:
            if not math.isfinite(logged.values.get(key, 0.0)):
                return f"the script logged {key} = {logged.values[key]} after step {logged.step}"
    if last.failure is None and options.steps is not None and len(last.steps_s) < options.steps:
        fix = "" if last.steps_s else f": {MARK}"
        return f"the script ended after {len(last.steps_s)} of the {options.steps} optimizer steps of --steps{fix}"
    return ""


def speedup(summary: Summary, baseline: Summary, scaling: str) -> Summary:
    """Return how much more work a run does in a second than the same script with fewer ranks; empty without steps.

    >>> one, four = ({"run/num_workers": n, "run/id": "", "run/name": "", "run/kind": ""} for n in (1, 4))
    >>> [speedup(four | {STEP: 0.5}, one | {STEP: 1.0}, kind)["speedup/throughput"] for kind in ("weak", "strong")]
    [8.0, 2.0]
    """
    if not (summary.get(STEP) and baseline.get(STEP)):
        return {}
    rank_ratio = summary["run/num_workers"] / baseline["run/num_workers"]
    ratio = baseline[STEP] / summary[STEP] * (rank_ratio if scaling == "weak" else 1)
    metrics = baseline_entries(baseline) | {"speedup/baseline_num_workers": baseline["run/num_workers"]}
    own_s, baseline_s = (run.get("perf/compute_frac", 0.0) * run[STEP] for run in (summary, baseline))
    if scaling == "weak" and rank_ratio > 1 and 0 < own_s < STRONG * baseline_s:
        observation = f"a rank computes for {own_s / baseline_s:.0%} as long in a step as in the baseline"
        fix = "if ranks divide the work of a step, this speedup is too high, and --scaling strong gives the right one"
        metrics["speedup/advice"] = f"{observation}: {fix}"
    return metrics | {
        "speedup/throughput": ratio,
        "speedup/throughput_over": "run",
        "speedup/parallel_efficiency": ratio / rank_ratio,
        "speedup/scaling": scaling,
    }
