"""Names unequal shards as the cause of a low efficiency, which would otherwise be put down to the learning rate."""

from harness.records.metrics import Summary
from harness.runner.setup import Setup
from harness.runner.shard_sizes import blame_unequal_shards
from harness.terminal.caveats import Caveat

LOW_EFFICIENCY = 0.7  # a statistical efficiency below this needs an explanation


def warn_about_efficiency(setup: Setup, summary: Summary) -> Caveat | None:
    """Return a warning if a run with unequal shards has a low statistical efficiency."""
    efficiency = summary.get("stat/efficiency_ratio", summary.get("stat/efficiency_at_common_value"))
    blame = blame_unequal_shards(setup) if efficiency is not None and efficiency < LOW_EFFICIENCY else ""
    if not blame or any(blame in summary.get(key, "") for key in ("run/warning", "target/advice")):
        return None
    return Caveat("unfair", f"the statistical efficiency is no fair comparison, since {blame}")
