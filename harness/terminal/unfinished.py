"""Describes how far a run is that has not finished, from the rows of its history so far."""

from collections.abc import Mapping, Sequence
from typing import Any

from harness.terminal.numbers import seconds, written

_OTHER_LIMITS = ("steps", "tokens", "rounds", "seconds")  # with one of these, the epochs do not tell the run's end


def describe_progress(rows: Sequence[Mapping[str, Any]], budget: Mapping[str, Any], clock: str) -> str:
    """Return the epochs and the time of the last evaluation; "" if there has been none.

    >>> row = {"progress/epoch": 2.5, "progress/sample": 4000, "time/run_s": 3.0}
    >>> describe_progress([row], {"epochs": 10.0}, "virtual")
    'epoch 2.5 of 10 (25%), after 3 virtual s'
    """
    if not rows or "progress/epoch" not in rows[-1]:
        return ""
    row = rows[-1]
    text = f"epoch {row['progress/epoch']:.3g}"
    limits = [f"budget.{name}={budget[name]}" for name in _OTHER_LIMITS if budget.get(name)]
    if limits:
        text += f" with {' '.join(limits)}"
    elif epochs := budget.get("epochs"):
        text += f" of {epochs:g} ({row['progress/epoch'] / epochs:.0%})"
    if "time/run_s" in row:
        text += f", after {seconds(row['time/run_s'], {'time/clock': clock})}"
    return text


def describe_time_left(rows: Sequence[Mapping[str, Any]], clock: str) -> str:
    """Return the run time that the rest of the budget needs; "" if it is unknown."""
    left_s = rows[-1].get("time/left_s") if rows else None
    return f"about {seconds(left_s, {'time/clock': clock})} left" if left_s else ""


def describe_last_metrics(rows: Sequence[Mapping[str, Any]]) -> str:
    """Return the metrics of the last evaluation, and the throughput before it.

    >>> describe_last_metrics([{"train/loss": 0.51234, "perf/samples_per_s": 300.0, "time/run_s": 1.0}])
    'train/loss 0.5123, 300 samples/s'
    """
    row = rows[-1] if rows else {}
    parts = []
    for key, value in row.items():
        if key.startswith(("train/", "eval/")) and isinstance(value, int | float):
            parts.append(f"{key} {value:.4g}")
    if row.get("perf/samples_per_s"):
        parts.append(f"{written(row['perf/samples_per_s'])} samples/s")
    return ", ".join(parts)
