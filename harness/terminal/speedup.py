"""The lines of a summary that compare a run with its baselines."""

from collections.abc import Mapping
from typing import Any

from harness.target import ROUGH, Target
from harness.terminal.numbers import format_estimate, written

AGE = "speedup/baseline_age_s"
FAIR = "for a fair comparison: "  # in the fix of a caveat, the command that tunes the run follows these words
RATE_SOURCE = "run/rate_source"  # who has chosen the learning rate: "user", "problem", "search" or "guess"
BATCH_SOURCE = "run/batch_source"  # who has chosen the batch size: "user" or "search"; stored runs may lack it
NOTABLE_MARGIN = 0.12  # the first line leaves out a narrower interval, unless it includes 1
EXACT_MARGIN = 0.01  # only a number with a smaller margin gets three digits


def has_users_rate(summary: Mapping[str, Any]) -> bool:
    """Return whether the user has typed or written a run's learning rate."""
    return summary.get(RATE_SOURCE) == "user"


def has_suited_rate(summary: Mapping[str, Any]) -> bool:
    """Return whether a run and its baseline have searched rates or their problem's, which leave no such doubt."""
    return summary.get(RATE_SOURCE) in ("problem", "search")


def describe_speedup(summary: dict[str, Any]) -> str:
    """Return the speedup, its two factors and its baseline; "" for a run without a baseline."""
    if "speedup/throughput" not in summary:
        return ""
    if summary["speedup/baseline_id"] == summary["run/id"]:
        return "none: this run is the sequential baseline itself"
    tuning = {True: ", tuned", False: ", not tuned", None: ""}[summary.get("speedup/baseline_tuned")]
    if summary.get("speedup/baseline_from_recipe"):
        tuning = ", from the recipe"
    elif has_suited_rate(summary) and not summary.get("speedup/baseline_tuned"):
        tuning = ", with a searched rate" if summary[RATE_SOURCE] == "search" else ""
    against = f"against {summary['speedup/baseline_name']} ({summary['speedup/baseline_kind']}{tuning})"
    throughput = f"{written(summary['speedup/throughput'])}x throughput"
    best = ""
    if "speedup/time_to_best" in summary:
        best = f"{written(summary['speedup/time_to_best'])}x to the best loss; "
    if "speedup/baseline_limit" in summary:
        return f"{throughput}, {against}"
    if "speedup/time_to_common_value" in summary:
        return f"{best}{_describe_common_value(summary)}, {against}; {_explain_no_speedup(summary)}"
    if "speedup/time_to_target" not in summary:
        return f"{best}{throughput}, {against}; {_explain_no_speedup(summary)}"
    speedup = f"{_format_ratio(summary, 'speedup/time_to_target')}x to target{_describe_interval(summary)}"
    efficiency = f"{_format_ratio(summary, 'stat/efficiency_ratio')}x statistical efficiency"
    return f"{best}{speedup} = {throughput} x {efficiency}, {against}"


def describe_age(summary: Mapping[str, Any]) -> str:
    """Return a sentence with the age of a baseline's recorded time; "" if the run's command has timed the baseline."""
    if AGE not in summary:
        return ""
    return f"the baseline was timed {_format_age(summary[AGE])} earlier, and the machine's speed may have changed since"


def _format_age(age_s: float) -> str:
    """Return an age in the largest unit of which it has at least two.

    >>> _format_age(45), _format_age(4000), _format_age(300_000)
    ('45 s', '67 minutes', '3 days')
    """
    for unit, unit_s in (("days", 86_400), ("hours", 3600), ("minutes", 60)):
        if age_s >= 2 * unit_s:
            return f"{age_s / unit_s:.0f} {unit}"
    return f"{age_s:.0f} s"


def _format_ratio(summary: dict[str, Any], key: str) -> str:
    """Return a ratio with as many digits as its interval supports. One without an interval counts as exact."""
    is_exact = summary.get(f"{key}_high", 0.0) <= (1 + EXACT_MARGIN) * summary[key]
    return written(summary[key]) if is_exact else format_estimate(summary[key])


def _describe_interval(summary: dict[str, Any]) -> str:
    """Return the interval of the speedup in brackets, if it is wide or leaves open whether the run gains; else "".

    >>> ends = {"speedup/time_to_target_low": 1.07, "speedup/time_to_target_high": 2.1}
    >>> _describe_interval(ends | {"speedup/time_to_target": 1.5})
    ' (one seed: 1.1x to 2.1x)'
    """
    if "speedup/time_to_target_high" not in summary:
        return ""
    low = summary["speedup/time_to_target_low"]
    high = summary["speedup/time_to_target_high"]
    margin = high / summary["speedup/time_to_target"] - 1
    if margin <= EXACT_MARGIN or (margin < NOTABLE_MARGIN and not low <= 1 <= high):
        return ""
    return f" (one seed: {format_estimate(low)}x to {format_estimate(high)}x)"


def describe_spread(summary: dict[str, Any]) -> str:
    """Return the range of the speedup over repeated timings, or else how well single timings are known.

    >>> found = {"speedup/throughput": 2.0, "speedup/throughput_min": 1.8, "speedup/throughput_max": 2.4}
    >>> describe_spread(found | {"speedup/timings": 3, "speedup/time_to_target": 1.0})
    '0.9x to 1.2x in 3 timings; the speedup divides the median times'
    """
    if "speedup/timings" not in summary:
        margin = summary.get("speedup/timing_margin_frac")
        return "" if margin is None else f"the baseline's time is known to about {margin:.0%}"
    throughput = summary["speedup/throughput"]
    speedup = summary.get("speedup/time_to_target", summary.get("speedup/time_to_common_value", throughput))
    low, high = (speedup * summary[f"speedup/throughput_{end}"] / throughput for end in ("min", "max"))
    once = summary.get("speedup/timed_once")
    how = f", against one timing of the {once}" if once else ""
    ends = f"{written(low)}x to {written(high)}x"
    return f"{ends} in {summary['speedup/timings']} timings{how}; the speedup divides the median times"


def describe_tuning(summary: dict[str, Any]) -> str:
    """Return whether the baseline is tuned and, if it is not, the command that tunes it."""
    if summary.get("speedup/baseline_tuned"):
        return "its learning rate and batch size are tuned"
    if summary.get("speedup/baseline_from_recipe"):
        return "it has the learning rate and batch size that the problem's recipe has measured as the best"
    if has_suited_rate(summary):
        return ""
    command = summary.get("speedup/tune_command")
    if command and FAIR in summary.get("run/warning", ""):
        return "not tuned, so the speedup may be too large; the warning's command tunes it"
    return f"not tuned, so the speedup may be too large; to tune it and this run: {command}" if command else ""


def describe_self_speedup(summary: dict[str, Any]) -> str:
    """Return the throughput against the same algorithm on one worker, and why that is not fully known."""
    if summary.get("run/num_workers") == 1:
        return ""
    ratio = ""
    if "speedup/self" in summary:
        ratio = f"{written(summary['speedup/self'])}x throughput against itself with one worker"
    return "; ".join(filter(None, [ratio, summary.get("speedup/self_limit")]))


def _describe_common_value(summary: dict[str, Any]) -> str:
    """Return the speedup at the best value that the run and its baseline both reach, and its two factors.

    >>> found = {"speedup/time_to_common_value": 1.5, "stat/efficiency_at_common_value": 0.5}
    >>> _describe_common_value(found | {"target/common_value": 0.41, "target/common_uncertainty_frac": 0.3})
    'about 1.5x to train/loss 0.41, the best that both reach = 3x throughput x 0.5x statistical efficiency'
    """
    speedup = summary["speedup/time_to_common_value"]
    efficiency = summary["stat/efficiency_at_common_value"]
    about = "about " if summary["target/common_uncertainty_frac"] > ROUGH else ""
    value = f"{Target.of(summary).metric} {summary['target/common_value']:.4g}, the best that both reach"
    factors = f"{written(speedup / efficiency)}x throughput x {written(efficiency)}x statistical efficiency"
    return f"{about}{written(speedup)}x to {value} = {factors}"


def _explain_no_speedup(summary: dict[str, Any]) -> str:
    """Return why there is no speedup to the target.

    >>> _explain_no_speedup({"target/value": 0.4, "target/reached": False})
    'no speedup to the target, which was not reached'
    """
    if "target/value" not in summary:
        return "no speedup to a target, since there is none"
    if not summary["target/reached"]:
        return f"no speedup to the target, which was not {'held' if summary.get('target/lost') else 'reached'}"
    missed = summary["target/time_s"] > 0  # the run has trained to the target, so the baseline must have missed it
    return f"no speedup to the target, which {'the baseline has not reached' if missed else 'the initial model meets'}"
