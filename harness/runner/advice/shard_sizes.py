"""Names unequal shards as the cause of a poor result, which would otherwise be put down to the learning rate."""

from harness.records.metrics import Summary
from harness.runner.checks.shard_sizes import describe_unequal_shards, suggest_weights
from harness.runner.setup import Setup

LOW_EFFICIENCY = 0.7  # a statistical efficiency below this needs an explanation


def blame_unequal_shards(setup: Setup) -> str:
    """Return the cause and the fix if training has minimised another loss than `train/loss`; else ""."""
    cause = describe_unequal_shards(setup)
    return f"{cause}: {suggest_weights(setup)}" if cause else ""


def revise_target_advice(advice: Summary, setup: Setup) -> Summary:
    """Return the advice on a missed target with unequal shards as its cause, unless more epochs reach the target."""
    if not advice or "reaches the target" in advice["target/advice"]:
        return advice
    return {"target/advice": blame_unequal_shards(setup) or advice["target/advice"]}


def warn_about_efficiency(setup: Setup, summary: Summary) -> str:
    """Return a warning if a run with unequal shards has a low statistical efficiency; else ""."""
    efficiency = summary.get("stat/efficiency_ratio", summary.get("stat/efficiency_at_common_value"))
    blame = blame_unequal_shards(setup) if efficiency is not None and efficiency < LOW_EFFICIENCY else ""
    if not blame or any(blame in summary.get(key, "") for key in ("run/warning", "target/advice")):
        return ""
    return f"the statistical efficiency is no fair comparison, since {blame}"
