"""Says why a measured speedup cannot be believed."""

from collections.abc import Mapping
from typing import Any

from harness.terminal.numbers import seconds, written

CHEAPER_STEP = "speedup/cheaper_step"  # the key under which a summary has the result of `has_cheaper_step`
SHORT_S = 0.05  # the speed of a baseline with less wall time than this is mostly noise
NOISE = 1.05  # a throughput may exceed the number of workers by this factor, as one worker often does
WIDE = 2.0  # the median of repeated timings says little if the best is this many times the worst


def explain_doubt(summary: Mapping[str, Any]) -> tuple[str, str]:
    """Return why a speedup is doubtful, or "", and the fix. A twin is the simulation of a run on real hardware.

    >>> run = {"speedup/throughput": 1.93, "run/num_workers": 2, "speedup/baseline_s": 0.012, "run/id": "1"}
    >>> explain_doubt(run | {"speedup/baseline_id": "0", "time/clock": "wall"})[0]
    'a baseline of 12 ms is too short to time'
    """
    if "speedup/scaling" in summary:  # only runs of users' scripts have this key, and their doubt is already worded
        return summary.get("speedup/advice", ""), ""
    if "speedup/throughput" not in summary or summary.get("speedup/baseline_id") == summary.get("run/id"):
        return "", ""
    if summary.get("time/clock") != "wall":  # virtual time has no noise, unless it is scaled by a really timed step
        excess = _describe_excess(summary) if "measured/step_s" in summary else ""
        return excess, "repeat the command on idle cores, so that the twin is timed again"
    excess = _describe_excess(summary)
    if excess:
        excess += ", perhaps because the baseline has filled a dataset's cache"
    reasons = "; ".join(filter(None, [excess, _describe_noise(summary)]))
    fix = "baseline=full" if "speedup/baseline_limit" in summary else "baseline=fresh, or raise budget.epochs"
    return reasons, f"measure it again with {fix}"


def has_cheaper_step(config: Mapping[str, Any], baseline: Mapping[str, Any]) -> bool:
    """Return whether a worker may need less time for a sample than the baseline, and so gain more than its share.

    Args:
        config: the run's settings, as in its manifest.
        baseline: the summary of the baseline.
    """
    algorithm = config.get("algorithm", {})
    if config.get("hardware", {}).get("intra_op_threads", 1) > 1 or algorithm.get("fused"):
        return True
    if algorithm.get("inner", {}).get("fused") or algorithm.get("batch_size") == 0:  # 0 means all samples in one batch
        return True
    samples = baseline.get("progress/sample", 0)
    full_batches = baseline.get("progress/update", 1) - 1  # the last batch may be smaller
    return 0 < samples < (algorithm.get("batch_size") or 0) * full_batches  # the baseline's batches were smaller


def _describe_excess(summary: Mapping[str, Any]) -> str:
    """Return a sentence if the throughput has grown by more than the number of workers can explain; else ""."""
    ratio = summary["speedup/throughput"]
    num_workers = summary["run/num_workers"]
    margin = max(NOISE, 1 + summary.get("speedup/timing_margin_frac", 0.0))
    if ratio <= margin * num_workers or summary.get(CHEAPER_STEP):
        return ""
    return f"{written(ratio)}x throughput is more than {num_workers} worker{'' if num_workers == 1 else 's'} can give"


def _describe_noise(summary: Mapping[str, Any]) -> str:
    """Return a sentence if repeated timings are far apart, or if a single one is too short; else ""."""
    if "speedup/throughput_min" in summary:
        low = summary["speedup/throughput_min"]
        high = summary["speedup/throughput_max"]
        return f"repeated timings give {written(low)}x to {written(high)}x throughput" if high > WIDE * low else ""
    baseline_s = summary.get("speedup/baseline_s", SHORT_S)
    if baseline_s < SHORT_S and "speedup/timings" not in summary:
        return f"a baseline of {seconds(baseline_s, dict(summary))} is too short to time"
    return ""
