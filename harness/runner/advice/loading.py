"""Advises a run whose workers have waited for their data."""

from harness.records.metrics import Summary
from harness.runner.checks.loader import why_no_loaders
from harness.runner.program.stream_division import is_divided
from harness.runner.setup import Setup

STARVED = 0.2  # a run gets advice if it waits for data for at least this fraction of its time


def advise_on_loading(setup: Setup, summary: Summary) -> Summary:
    """Return `data/advice` if the workers of a run have waited long for their batches."""
    if summary.get("perf/data_frac", 0.0) < STARVED:
        return {}
    if reason := why_no_loaders(setup):
        return {"data/advice": f"workers waited for data, which loader.num_workers cannot read ahead, since {reason}"}
    fix = f"if there are cores to spare, set {suggest_more_loaders(setup)}"
    if setup.settings.loader.num_workers and setup.problem.training_stream is not None and not is_divided(setup):
        fix = "each loader reads the whole stream: set data=sharded, or move slow work to problem.collate_fn"
    return {"data/advice": f"workers waited for data: {fix}"}


def suggest_more_loaders(setup: Setup) -> str:
    """Return the override that doubles the loader processes, to at least two."""
    return f"loader.num_workers={max(2, 2 * setup.settings.loader.num_workers)}"
