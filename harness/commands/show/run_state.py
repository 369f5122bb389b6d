"""Tells from the files of a run whether it is running, and how far it is. It takes no lock and writes nothing."""

from harness.records.record import Record
from harness.runner.resume.lock import has_live_holder
from harness.terminal.unfinished import describe_last_metrics, describe_progress, describe_time_left

RUNNING = "running"
MAYBE_RUNNING = "running, or killed"


def describe_state(record: Record) -> str:
    """Return a run's status. A run that was killed has had no time to change its status, so its lock decides."""
    is_alive = has_live_holder(record.directory)  # a run that ends meanwhile writes its status before it unlocks
    status = str(record.summary().get("run/status"))
    if status != RUNNING or is_alive:
        return status
    return MAYBE_RUNNING if is_alive is None else "killed"


def list_progress(record: Record) -> list[tuple[str, str]]:
    """Return the lines on how far a run is, and on its last evaluation, each with its label."""
    manifest = record.manifest()
    rows = record.rows()
    clock = manifest.get("clock", "")
    progress = describe_progress(rows, manifest.get("config", {}).get("budget", {}), clock)
    if describe_state(record) == RUNNING:
        progress = progress or "no evaluation so far; its baselines, if any, train first"
        progress = ", ".join(filter(None, [progress, describe_time_left(rows, clock)]))
    return [("progress", progress or "no evaluation is recorded"), ("metrics", describe_last_metrics(rows))]


def summarize_progress(record: Record) -> str:
    """Return the lines of `list_progress` as one."""
    return "; ".join(text for _, text in list_progress(record) if text)
