"""Warns of values that a user's code has passed to `wandb` only before training, where nothing is recorded."""

from pathlib import Path

from harness.core.user_logs.logged import read_logged
from harness.environment.wandb_calls.receivers import PLACES
from harness.environment.wandb_calls.routing import EARLY
from harness.records.metrics import Summary
from harness.records.record import has_run


def warn_about_early_calls(summary: Summary, folder: Path) -> str:
    """Return a warning about the calls of `wandb` before training, which `EARLY` has collected; "" if none is lost."""
    return "; ".join(filter(None, [_describe_lacking_keys(summary, folder), *sorted(EARLY.notices)]))


def _describe_lacking_keys(summary: Summary, folder: Path) -> str:
    """Return a sentence that names the keys from before training that the run lacks; "" if it has them all."""
    if not EARLY.keys or not has_run(folder):
        return ""
    recorded = set(summary)
    for samples in (0, summary.get("progress/sample")):  # the values logged at the start and at the end
        recorded.update(read_logged(folder, samples).values)
    lacking = [key for key in sorted(EARLY.keys) if key not in recorded and f"{key}_mean" not in recorded]
    if not lacking:
        return ""
    return f"W&B has not got {', '.join(lacking)}, since nothing is recorded before training: log values {PLACES}"
