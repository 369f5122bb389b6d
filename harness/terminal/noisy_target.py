"""Says that a target lies in the noise of a curve, and which one the curve crosses clearly."""

from collections.abc import Mapping
from typing import Any

from harness.target import BASELINE_CLEARER, BASELINE_NOISE, CLEARER, NOISE, NOISY, Target


def explain_noisy_target(summary: Mapping[str, Any]) -> tuple[str, str]:
    """Return a sentence and a fix if noise has decided when a run or its baseline reached the target; else ("", "").

    The fix names `target.value`, since that overrides `target.loss` and suits any metric.

    >>> explain_noisy_target({"target/noise_frac": 0.99, "target/clearer_value": 0.35})[1]
    'set target.value=0.35, which was crossed clearly'
    """
    noise = max(summary.get(NOISE, 0.0), summary.get(BASELINE_NOISE, 0.0))
    if noise < NOISY:
        return "", ""
    target = Target.of(summary)
    sentence = f"the target lies in the noise of {target.metric}, which may have moved the time to it by {noise:.0%}"
    levels = [summary[key] for key in (CLEARER, BASELINE_CLEARER) if key in summary]
    if not levels:
        return sentence, "set an easier target.value, or lower algorithm.learning_rate"
    return sentence, f"set target.value={min(levels) if target.rises else max(levels):.12g}, which was crossed clearly"
