"""Says whether a run's baseline was tuned, and which command tunes it."""

import shlex
from pathlib import Path

from harness.records.metrics import Summary
from harness.runner.advice.remedies import merge_overrides
from harness.runner.baselines.setups import FOUND
from harness.runner.baselines.trials import (
    why_not_tunable,
)
from harness.runner.checks.budget import why_length_matters
from harness.runner.checks.streams import lacks_length
from harness.runner.setup import Setup
from harness.settings.folders import shown
from harness.terminal.commands import typed


def summarize_tuning(setup: Setup) -> Summary:
    """Return summary entries that say whether the baseline is tuned and, if not, the command that tunes it."""
    if setup.settings.baseline == "tuned":
        return {"speedup/baseline_tuned": True}
    if setup.settings.baseline not in FOUND or why_not_tunable(setup):
        return {}
    folders = [f"--config-dir={shown(Path(each))}" for each in setup.invocation.config_dirs]
    budget = ("budget.seconds", "budget.until_target") if why_length_matters(setup) else ("budget.",)
    left_out = (*budget, "baseline=", "resume=", "sweep=", "checkpoint.", "faults.", "faults/")
    settings = [
        each for each in merge_overrides(setup.invocation.overrides, []) if not each.lstrip("+").startswith(left_out)
    ]
    if lacks_length(setup) and not why_length_matters(setup):
        settings.append("budget.until_target=true")
    return {
        "speedup/baseline_tuned": False,
        "speedup/tune_command": f"{typed('tune')} {shlex.join([*folders, *settings])}".strip(),
    }
