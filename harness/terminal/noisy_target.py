"""Says that a target lies in the noise of a curve."""

from collections.abc import Mapping
from typing import Any

from harness.target import BASELINE_NOISE, NOISE, NOISY, Target


def explain_noisy_target(summary: Mapping[str, Any]) -> tuple[str, str]:
    """Return a sentence and a fix if noise has decided when a run or its baseline reached the target; else ("", "").

    The fix names `target.value`, since that overrides `target.loss` and suits any metric.
    """
    noise = max(summary.get(NOISE, 0.0), summary.get(BASELINE_NOISE, 0.0))
    if noise < NOISY:
        return "", ""
    metric = Target.of(summary).metric
    sentence = f"the target lies in the noise of {metric}, which may have moved the time to it by {noise:.0%}"
    return sentence, "set an easier target.value"
