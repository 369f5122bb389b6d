"""Finds the failures of a run whose workers have all returned without an error."""

from collections.abc import Sequence
from pathlib import Path

from hardware.base import Execution
from harness.core.contract.observation import Observation
from harness.core.measuring.measures import DIFFERS_AT, OVERLAP
from harness.errors import Diverged, UserError, WorkerFailed
from harness.problems.streams.coverage import MOST_S, MOST_SAMPLES, prove_overlap
from harness.problems.streams.division import GIVE_A_SEED
from harness.records.metrics import Row, Summary
from harness.runner.program.stream_division import divide_stream, get_stream
from harness.runner.setup import Setup
from harness.state.weights import file_in
from harness.target import Target


def find_missing_observations(execution: Execution) -> WorkerFailed | None:
    """Return an error if no worker has reported a model."""
    if execution.observations:
        return None
    return WorkerFailed("nothing was observed: `train` must call worker.observe(model, samples) after every update")


def find_missing_metric(setup: Setup, rows: Sequence[Row], target: Target) -> WorkerFailed | None:
    """Return an error if no evaluation has the metric of the target."""
    if target.level is None or any(target.metric in row for row in rows):
        return None
    lacks = f"problem={setup.choices['problem']} has no {target.metric}"
    return WorkerFailed(f"{lacks} to compare with {target.setting}={target.level:g}: return it from `evaluate`")


def find_missing_model(observations: Sequence[Observation], num_workers: int) -> WorkerFailed | None:
    """Return an error if the final model of some worker is missing, as when the worker died and no other noticed."""
    # Probes are numbered separately, and a worker that finishes early does not take the last ones.
    snapshots = [snapshot for snapshot in observations if not snapshot.is_probe]
    last = max((snapshot.milestone for snapshot in snapshots), default=0)
    present = {snapshot.member for snapshot in snapshots if snapshot.milestone == last}
    gone = sorted(set(range(num_workers)) - present)
    if None in present or not gone:  # a `member` of None is the model of the whole run
        return None
    cause = f"worker {gone[0]} died before the end, or never called worker.observe"
    return WorkerFailed(f"{cause}, and the result needs every worker's final model")


def find_missing_weights(home: Path | None) -> WorkerFailed | None:
    """Return an error if the trained model is missing in the run's folder `home`, which is None if none is expected."""
    if home is None or file_in(home).exists():
        return None
    fix = "every worker must call worker.observe after each update; weights.save=false runs without saving"
    return WorkerFailed(f"the final model was not saved in {home}, since the workers did not report it: {fix}")


def find_misread_stream(setup: Setup, summary: Summary) -> UserError | None:
    """Return an error if readers of a stream got different samples that should be equal, or the other way round."""
    stream = get_stream(setup)
    if stream is None or setup.problem._old_ways.only_warns_about_data:
        return None
    if DIFFERS_AT in summary:
        return UserError(f"{describe_unequal_copies(stream.field, summary)}: {GIVE_A_SEED}")
    division = divide_stream(setup) if OVERLAP in summary else None
    if division is None:
        return None
    # The estimate is only a suspicion. Its proof may read more of the stream than the check before the run could.
    most_samples = max(MOST_SAMPLES, 2 * summary["progress/sample"])
    overlap = prove_overlap(stream, division, most_samples, 6 * MOST_S, needs_whole_pass=True)
    return UserError(overlap) if overlap else None


def describe_unequal_copies(field: str, summary: Summary) -> str:
    """Return a sentence on readers of one stream that got different samples."""
    cause = f"{field} differs each time that it is made, at the latest from sample {summary[DIFFERS_AT]:,}"
    return f"{cause}, so workers that must agree on their samples did not"


def find_divergence(snapshot: Observation | None, num_samples: int) -> Diverged | None:
    """Return an error for `snapshot`, the first one whose loss is not finite; None if there is no such snapshot."""
    if snapshot is None:
        return None
    epoch = snapshot.samples / num_samples
    return Diverged(f"the loss is nan or infinite after {epoch:.3g} epochs: lower algorithm.learning_rate")


def find_diverged_search(setup: Setup, summary: Summary) -> Diverged | None:
    """Return an error if every trial of a search diverged."""
    trials = summary.get("search/trials", 0)
    if not trials or trials > summary["search/diverged"]:
        return None
    ways = ", or ".join(setup.algorithm.suggest_steadier_settings())
    return Diverged(f"all {trials} trials of the search diverged: try {ways}")
